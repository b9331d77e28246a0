package cluster

import "github.com/cleatkv/cleat/internal/cluster/peer"

// PeerTraffic returns the exchange with other servers, by server. It is empty on a single server.
func (p *peers) PeerTraffic() map[uint64]peer.Traffic {
	if p.transport == nil {
		return nil
	}
	return p.transport.Traffic()
}
