package cluster

import "github.com/cleatkv/cleat/internal/cluster/peer"

// PeerTraffic returns the traffic counters for each peer. It is empty on a standalone server.
func (p *peers) PeerTraffic() map[uint64]peer.Traffic {
	if p.transport == nil {
		return nil
	}
	return p.transport.Traffic()
}
