package cluster

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/wal"
)

func newRouter(h *host.Host, p *peers.Peers, reg *registry, view func() *progress.View) *forward.Router {
	return forward.NewRouter(requestLane{h, p, view}, func(id uint64) *forward.Route {
		if g := reg.group(wal.GroupID(id)); g != nil {
			return g.route
		}
		return nil
	})
}

// requestLane adapts the transport to forward.Network.
type requestLane struct {
	*host.Host
	*peers.Peers
	view func() *progress.View
}

func (l requestLane) Self() uint64    { return l.ServerID() }
func (l requestLane) Flush(to uint64) { l.Transport.Flush(to, peer.LaneRequests) }

// Reachable reports whether a server can take API requests: it must be connected and have JetStream enabled.
func (l requestLane) Reachable(server uint64) bool {
	return l.Peers.Reachable(server) && !l.LacksJetStream(server)
}

// Responsive reports whether a server is a good choice for a request that others could serve too.
func (l requestLane) Responsive(server uint64) bool {
	return l.Peers.Responsive(server) && !l.view().Of(server).Sidelined
}

func (l requestLane) Silent(server uint64) bool {
	return l.Peers.Reachable(server) && !l.Peers.Responsive(server)
}

func (l requestLane) Ask(to uint64, flow peer.Flow, kind peer.Kind, head, body []byte) error {
	return l.AskPeer(to, peer.LaneRequests, flow, kind, func(b []byte) []byte { return append(append(b, head...), body...) })
}

// largeReplyBytes is the size above which a reply to an API request lets shorter replies overtake it.
const largeReplyBytes = 4 << 10

func (l requestLane) Reply(to uint64, kind peer.Kind, head, body []byte) {
	flow := peer.FlowReplies
	if kind == peer.KindAnswer && len(body) > largeReplyBytes {
		flow = peer.FlowLargeReplies
	}
	// A failure to send is ignored: the requester gets no reply, and reports that the outcome is unknown.
	_ = l.Transport.Queue(to, peer.LaneRequests, flow, kind, func(b []byte) []byte { return append(append(b, head...), body...) })
}

// routed adapts a group to forward.Group.
type routed struct{ *group }

func (g routed) Status() forward.Status {
	s := forward.Status{Gone: g.stream != nil && g.stream.Gone()}
	if r := g.rep.Load(); r != nil {
		st := r.Status()
		s.Replica, s.Member, s.Leads, s.Term = true, len(st.Conf.GetVoters()) > 0, st.Leading, st.Term
		if st.Leader != 0 && !st.CutOff {
			s.Leader = g.server(st.Leader)
		}
	}
	return s
}

func (g routed) Servers() (all []uint64) {
	for _, m := range g.members() {
		if local := g.rep.Load(); local != nil && local.ID() == m.ID && local.Removed() {
			continue // Skip a removed replica now, although the meta group records its removal only later.
		}
		all = append(all, m.Server)
	}
	return all
}

func (g routed) Propose(term uint64, p stream.Proposal, w replica.Waiter) error {
	if g.stream != nil {
		w = g.stream.paged(&p, w)
	}
	return g.propose(term, p, w, true)
}

// propose submits exactly one command to the local replica. mayWait lets a removal wait for disk space.
func (g routed) propose(term uint64, p stream.Proposal, w replica.Waiter, mayWait bool) error {
	r := g.rep.Load()
	if r == nil || g.stream != nil && (g.stream.unconfigured() || g.stream.HistoryDue() || !g.c.Clock.Settled()) {
		return replica.ErrNotLeader
	}
	reserved, err := g.reserve(r, &p)
	if err == nil {
		err = g.offer(gated{Proposal: p, replica: r, term: term, cost: replica.Cost{Reserved: reserved}, waiter: w}, mayWait)
	}
	if err != nil && reserved != 0 {
		r.Reserve(-reserved)
	}
	return err
}

// offer charges a command for what it removes, and passes it through the removal gate to the local replica. The waiter is
// called only if it returns nil.
func (g *group) offer(c gated, mayWait bool) error {
	c.cost.Displaced = g.displaced(&c.Proposal)
	if g.stream.gatesRemovals() {
		return g.stream.proposeGated(c, mayWait)
	}
	return c.replica.ProposeFunc(c.term, c.Len(), c.cost, c.AppendTo, c.waiter)
}

// reserve reserves disk space for a command, which it has to parse. The caller holds the locks that keep commands in
// order, so reserve recovers from a panic and returns an error instead of leaving them locked.
func (g routed) reserve(r *replica.Replica, p *stream.Proposal) (reserved int64, err error) {
	defer panics.ContainAnd(g.c.opts.Logger, "admission", func() { err = errAdmissionPanicked })
	reserved, fits := g.c.upkeep.reserve(g.group, r, p)
	if !fits {
		return reserved, ErrNoSpace
	}
	return reserved, nil
}

// displaced returns replica.Cost.Displaced for a command. Like reserve, it must not panic.
func (g *group) displaced(p *stream.Proposal) int {
	if g.stream == nil {
		return 0
	}
	defer panics.Contain(g.c.opts.Logger, "admission")
	if m := g.stream.Machine(); m != nil && g.leads() {
		return m.Displaced(p)
	}
	return 0
}

// HoldsWrites reports whether this server has accepted writes that are still waiting for a leader.
func (c *Cluster) HoldsWrites() bool { return c.router != nil && c.router.Holding() }

// Servers lists the servers that have a replica of the stream, or are to get one.
func (s *Stream) Servers() []uint64 { return routed{s.group}.Servers() }

// Admit implements forward.Group.
func (g routed) Admit(p stream.Proposal) (settle func(result any, err error), refused *api.Error) {
	if g.stream == nil || !g.leads() {
		return nil, nil
	}
	return g.stream.admitContained(&p)
}
