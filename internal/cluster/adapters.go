package cluster

import (
	"time"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/cluster/placer"
	"github.com/cleatkv/cleat/internal/replica"
)

// registeredGroups adapts the registry to the interfaces of packages membership and placer.
type registeredGroups struct{ *registry }

func (r registeredGroups) MetaStatus() replica.Status { return r.metaGroup.status() }

func (r registeredGroups) ConvergeMeta(voters, learners []uint64) {
	r.metaGroup.converge(voters, learners)
}

func (r registeredGroups) Streams() (all []placer.Stream) {
	for _, s := range r.registry.Streams() {
		all = append(all, placedStream{s})
	}
	return all
}

// placedStream adapts a stream to placer.Stream.
type placedStream struct{ s *Stream }

func (p placedStream) Assignment() *meta.Stream { return p.s.Assignment() }
func (p placedStream) LeaderSince() time.Time   { return p.s.since.Get() }
func (p placedStream) Purging() bool            { return p.s.purging() }
func (p placedStream) CanLead(member uint64) bool {
	return !p.s.stateless.has(member) && p.s.c.view().MayLead(p.s.server(member))
}
func (p placedStream) Converge(voters []uint64) bool { return p.s.converge(voters, nil) }

func (p placedStream) Status() replica.Status {
	if p.s.gone.Load() {
		return replica.Status{}
	}
	return p.s.status()
}

func (p placedStream) Transfer(member uint64) {
	if r := p.s.rep.Load(); r != nil {
		p.s.shard.Call(func() { r.Transfer(member) })
	}
}

func (p placedStream) Claim() {
	if r := p.s.rep.Load(); r != nil && !r.LogOnly() {
		p.s.shard.Call(r.Claim)
	}
}

// converge makes one step of the change towards the given Raft configuration, and reports whether the group has reached
// it durably.
func (g *group) converge(voters, learners []uint64) bool {
	r := g.rep.Load()
	if r == nil {
		return false
	}
	st := r.Status()
	step := st.Towards(r.ID(), voters, learners, func(member uint64) bool { return !g.stateless.has(member) })
	switch {
	case step.Awaits != nil && !g.pace.Kept(&st, step.Awaits, time.Now()):
	case step.Keep:
		g.shard.Call(r.KeepConf)
	case step.HandTo != 0:
		g.shard.Call(func() { r.Transfer(step.HandTo) })
	case step.Propose != nil:
		g.shard.Call(func() {
			written := r.LogsWritten(step.Awaits)
			if !written {
				return
			}
			if err := r.ProposeConf(step.Propose); err != nil {
				g.logger().Debug("Failed to propose a membership change", "error", err)
			}
		})
	}
	return step.Done
}

func newChecker(h *host.Host, p *peers.Peers, every time.Duration) *consistency.Checker {
	return consistency.New(consistency.Options{
		Servers: checkedServers{h, p}, Every: every, WallClock: h.Clock.Now, Logger: h.Options.Logger,
		EndTrust: func() error { return h.Records.EndTrust(host.MetaRecord) },
	})
}

// groupView adapts a group to consistency.Group and electorate.
type groupView struct{ g *group }

func (v groupView) Name() string            { return v.g.name() }
func (v groupView) Leader() uint64          { return v.g.leader() }
func (v groupView) Members() []meta.Replica { return v.g.members() }
func (v groupView) Seats() []meta.Replica   { return v.g.seats() }
func (v groupView) Call(f func())           { v.g.shard.Call(f) }

func (v groupView) Diverged(member uint64, why error) { v.g.c.repairer.diverged(v.g, member, why) }

func (v groupView) Replica() *replica.Replica {
	if s := v.g.stream; s != nil && s.gone.Load() {
		return nil
	}
	return v.g.rep.Load()
}

func (v groupView) Assignment() *meta.Stream {
	if v.g.stream == nil {
		return nil
	}
	return v.g.stream.Assignment()
}

// checkedServers adapts peers to consistency.Servers.
type checkedServers struct {
	*host.Host
	*peers.Peers
}

func (p checkedServers) SendReport(server uint64, b []byte) {
	p.SendBytes(server, peer.LaneRequests, peer.KindCompare, b)
}

func (p checkedServers) SendPositions(server uint64, b []byte) {
	p.SendBytes(server, peer.LaneRequests, peer.KindStanding, b)
}

func (p checkedServers) Peer(server uint64) consistency.Peer {
	g := p.PeerInfo(server)
	if !g.Up {
		return consistency.Peer{}
	}
	return consistency.Peer{Since: g.Since, Positions: g.Standings}
}
