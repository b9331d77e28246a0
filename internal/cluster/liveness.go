package cluster

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
)

// livenessLoop sends liveness messages to the other servers. One such message replaces the Raft heartbeats of all idle
// (quiesced) groups; see replica.Shard. Like heartbeats, the messages stop when this server's shards hang; see
// shardWatch.
func (p *peers) livenessLoop() {
	ticker := time.NewTicker(replica.LivenessTicks * replica.TickInterval)
	defer ticker.Stop()
	watch, blocked := make(shardWatch), 0
	for {
		select {
		case <-p.host.ctx.Done():
			return
		case <-ticker.C:
		}
		if !watch.shardsRunning(p.host) {
			blocked++
			p.hung.Store(blocked > hungAfter)
			continue
		}
		blocked = 0
		p.hung.Store(false)
		for _, server := range p.livenessPeers() {
			// Ignore errors: if the message cannot be sent, the peer is right to treat it as a missed heartbeat.
			_ = p.transport.Queue(server, peer.LaneRaft, peer.KindAlive, p.host.clock.appendSample)
			p.transport.Flush(server, peer.LaneRaft)
		}
	}
}

// livenessPeers returns the sorted servers that should receive liveness messages.
func (p *peers) livenessPeers() []uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []uint64
	for id, up := range p.up { // order: sorted below
		if up && p.extra[id].Liveness {
			all = append(all, id)
		}
	}
	slices.Sort(all)
	return all
}

// receiveLiveness handles a liveness message.
func (p *peers) receiveLiveness(server uint64) {
	p.mu.Lock()
	p.alive[server] = time.Now()
	p.mu.Unlock()
	p.host.eachShard(func(s *replica.Shard) { s.Alive(server) })
}

// lostServer tells every shard that the connection to a server is lost, so that their Raft groups can react without
// waiting for a timeout.
func (p *peers) lostServer(server uint64) {
	p.host.eachShard(func(s *replica.Shard) { s.Lost(server) })
}

// Hung reports whether the shards have made no progress for a long time.
func (p *peers) Hung() bool { return p.hung.Load() }
