package peers

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// SendLiveness sends liveness messages to the other servers. One such message replaces the Raft heartbeats of all idle
// (quiesced) groups; see replica.Shard. Like heartbeats, the messages stop when this server's shards hang; see
// host.ShardWatch.
func (p *Peers) SendLiveness() {
	watch, blocked := make(host.ShardWatch), 0
	for range loop.Every(p.host.Ctx, replica.LivenessTicks*replica.TickInterval, nil) {
		if !watch.ShardsRunning(p.host) {
			blocked++
			p.hung.Store(blocked > host.HungAfter)
			continue
		}
		blocked = 0
		p.hung.Store(false)
		for _, server := range p.livenessPeers() {
			// Ignore errors: if the message cannot be sent, the peer is right to treat it as a missed heartbeat.
			_ = p.Transport.Queue(server, peer.LaneRaft, peer.Urgent, peer.KindAlive, p.host.Clock.AppendSample)
			p.Transport.Flush(server, peer.LaneRaft)
		}
	}
}

// livenessPeers returns the sorted servers that should receive liveness messages.
func (p *Peers) livenessPeers() []uint64 {
	return slices.DeleteFunc(p.PeerIDs(), func(id uint64) bool { return !p.PeerInfo(id).Liveness })
}

// ReceiveLiveness handles a liveness message.
func (p *Peers) ReceiveLiveness(server uint64) {
	p.mu.Lock()
	p.alive[server] = time.Now()
	p.mu.Unlock()
	p.host.EachShard(func(s *replica.Shard) { s.Alive(server) })
}

// LostServer tells every shard that the connection to a server is lost, so that their Raft groups can react without
// waiting for a timeout.
func (p *Peers) LostServer(server uint64) {
	p.host.EachShard(func(s *replica.Shard) { s.Lost(server) })
}

// Hung reports whether the shards have made no progress for a long time.
func (p *Peers) Hung() bool { return p.hung.Load() }
