package forward

import (
	"errors"
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

// Group is this server's view of a Raft group.
type Group interface {
	Status() Status
	Servers() []uint64 // servers that have a replica or are planned to get one

	// Propose submits a command to the local replica, like replica.Replica.ProposeIn. Without a local replica it
	// returns replica.ErrNotLeader. It is called under the locks that keep commands in order, so it must not wait for
	// Route.Requeue.
	Propose(term uint64, p stream.Proposal, w replica.Waiter) error

	// Admit validates a forwarded command before it is proposed. If settle is not nil, it is called with the outcome.
	Admit(p stream.Proposal) (settle func(result any, err error), refused *api.Error)
}

// Status is the local replica's knowledge of a group, without hints from other servers.
type Status struct {
	Replica bool   // this server has a replica
	Member  bool   // the replica knows the voters
	Leads   bool   // the replica is the leader
	Leader  uint64 // the leader's server according to the replica, or 0
	Term    uint64 // the replica's term
	Gone    bool   // the group was deleted
}

// leadership identifies a leader by its server and the Raft term in which it was elected. A field is 0 if it is unknown.
type leadership struct{ server, term uint64 }

func (st Status) leadership() leadership {
	if st.Leader == 0 {
		return leadership{}
	}
	return leadership{st.Leader, st.Term}
}

// firstTerm is the term of a new Raft group's first leader. A forwarded command names this term when the sender does
// not know the actual one. A wrong guess is harmless, because the leader then rejects the command without proposing it
// and replies with the current term.
const firstTerm = replica.GenesisTerm + 1

// destination is where commands are sent.
type destination struct {
	to        uint64
	unreached uint64 // if not 0, the unreachable leader to which server to should relay the commands
	term      uint64
}

// Route delivers commands and requests to the leader of one group.
type Route struct {
	router *Router
	id     uint64
	group  Group

	queue    proposalQueue
	sent     sentEpoch
	received receivedEpochs

	hint atomic.Pointer[leadership] // the leader according to another server

	// While no leader is known, the members are tried in turn. API requests move to the next member on every attempt
	// (lastAsked). Commands must stay in order, so they move on only when a member reports that it knows no leader
	// either (lastLeaderless).
	lastAsked, lastLeaderless atomic.Uint64
}

// NewRoute returns the route for a group.
func (r *Router) NewRoute(id uint64, g Group) *Route {
	rt := &Route{router: r, id: id, group: g}
	rt.hint.Store(&leadership{})
	rt.sent.silent = r.net.Silent
	rt.queue.offer, rt.queue.setWaiting = rt.offer, func(waits bool) { r.setWaiting(rt, waits) }
	return rt
}

// SetBudget sets the memory budget that commands are charged to while they wait for a leader or its answer. It must be
// called before the first proposal.
func (rt *Route) SetBudget(b *replica.Budget) { rt.queue.budget = b }

// Propose offers a command to the local or remote leader, waiting for an election if needed. It copies the command. The
// waiter is always called, possibly before Propose returns.
func (rt *Route) Propose(p stream.Proposal, w replica.Waiter) { rt.queue.propose(p, w) }

// LeaderChanged retries the commands that wait for a leader.
func (rt *Route) LeaderChanged() { rt.queue.flush() }

// Close refuses the commands that are waiting for a leader, and any that would have to wait later.
func (rt *Route) Close() { rt.queue.close() }

// InTerm wraps the waiter of a command that is valid only in one Raft term. If the local replica returns such a
// command unproposed, it fails instead of being passed to the next leader.
type InTerm struct {
	replica.Waiter
	Term uint64 // for Route.Propose, which passes the command to no leader of a later term; 0 permits any
}

// Wrapper is a waiter that Group.Propose has put around the caller's. Requeue removes it.
type Wrapper interface{ Unwrap() replica.Waiter }

// Requeue receives the commands that the local replica did not propose; see replica.Config.Requeue. This server's own
// commands wait for the next leader, and forwarded ones go back to the servers that sent them.
func (rt *Route) Requeue(commands [][]byte, waiters []replica.Waiter) {
	var own []command
	for i, w := range waiters {
		for wrapper, ok := w.(Wrapper); ok; wrapper, ok = w.(Wrapper) {
			w = wrapper.Unwrap()
		}
		if s, ok := w.(*inbound); ok && !s.passed {
			w.Done(nil, errNoLeader)
		} else if _, ok := w.(InTerm); ok {
			w.Done(nil, replica.ErrUnavailable)
		} else {
			own = append(own, queuedCommand(stream.Proposal{Encoded: commands[i]}, w))
		}
	}
	if len(own) > 0 {
		rt.queue.requeue(own)
	}
}

// offer makes one attempt to pass a command to the leader; see proposalQueue.offer. To preserve order, it uses the
// local replica only when no command is in flight to another server.
func (rt *Route) offer(c command) error {
	free := rt.sent.idle()
	var st Status
	if !free {
		st = rt.group.Status()
		free = st.Replica && (st.Leads || st.Leader == 0) && rt.sent.drained()
	}
	if rt.sent.overtaken(c.order) {
		return replica.ErrUnavailable
	}
	only, _ := c.waiter.(InTerm)
	if free {
		switch err := rt.group.Propose(only.Term, c.Proposal, c.waiter); {
		case errors.Is(err, replica.ErrReturning):
			return errNoLeader // Earlier commands are about to be queued.
		case !errors.Is(err, replica.ErrNotLeader):
			return err
		}
		st = rt.group.Status()
	}
	net, l := rt.router.net, rt.leader(st)
	w := destination{to: l.server, term: max(l.term, firstTerm)}
	if only.Term != anyTerm && w.term > only.Term {
		return replica.ErrUnavailable
	}
	if !st.Replica && (w.to == 0 || !net.Responsive(w.to)) {
		// The last known leader may be down, or unreachable only from this server, so try another member.
		if other := rt.memberAfter(rt.lastLeaderless.Load()); other != 0 && other != w.to {
			w.to, w.unreached = other, w.to
		}
	}
	if w.to == 0 || w.to == net.Self() {
		return errNoLeader
	}
	return rt.forward(w, c)
}

// Leader returns the leader's server according to the local replica or a hint, or 0.
func (rt *Route) Leader() uint64 { return rt.leader(rt.group.Status()).server }

// Term returns the Raft term of Leader, or 0 if it is unknown.
func (rt *Route) Term() uint64 { return rt.leader(rt.group.Status()).term }

func (rt *Route) leader(st Status) leadership {
	own, hint := st.leadership(), *rt.hint.Load()
	switch {
	case own.server == hint.server: // The local replica may have missed the leader's reelection.
		return leadership{own.server, max(own.term, hint.term)}
	case own.server != 0, st.Member: // A member knows better than a hint.
		return own
	}
	return hint
}

// LocalLeader returns the leader according to the local replica, or 0. Redirects name only this leader, never one that
// another server has hinted at. Otherwise two servers with stale hints could redirect a third between them forever.
func (rt *Route) LocalLeader() uint64 { return rt.group.Status().Leader }

// LeaderHint records the leader that another server has named.
func (rt *Route) LeaderHint(server uint64) {
	if server != 0 && server != rt.router.net.Self() && server != rt.hint.Load().server {
		rt.hint.Store(&leadership{server: server})
	}
}

// NotLeading drops the hint if it names server.
func (rt *Route) NotLeading(server uint64) {
	if hint := rt.hint.Load(); hint.server == server {
		rt.hint.CompareAndSwap(hint, &leadership{})
	}
}

// remoteLeader returns the leader, if it is another server, and whether it is responsive.
func (rt *Route) remoteLeader() (server uint64, responsive bool) {
	if to := rt.Leader(); to != 0 && to != rt.router.net.Self() {
		return to, rt.router.net.Responsive(to)
	}
	return 0, false
}

// Nearest picks a server for a request that needs a replica: the leader if it is responsive, otherwise the reachable
// members in turn. It returns 0 if no other server qualifies.
func (rt *Route) Nearest() uint64 {
	if to, ok := rt.remoteLeader(); ok {
		return to
	}
	to := rt.memberAfter(rt.lastAsked.Load())
	rt.lastAsked.Store(to)
	return to
}

// NearestExcept is like Nearest, but excludes a server that could not serve the request.
func (rt *Route) NearestExcept(not uint64) uint64 {
	to := rt.Nearest()
	if not == 0 || to != not {
		return to
	}
	if to = rt.memberAfter(not); to == not {
		return 0
	}
	return to
}

// memberAfter picks another member's server in round-robin order, starting after last. It prefers a responsive server
// to one that is merely reachable. Callers rotate through the members, because any one of them may be partitioned from
// the others and so not know the leader.
func (rt *Route) memberAfter(last uint64) uint64 {
	net, servers := rt.router.net, rt.group.Servers()
	first := 1 + slices.Index(servers, last)
	for _, fit := range []func(uint64) bool{net.Responsive, net.Reachable} {
		for i := range servers {
			if to := servers[(first+i)%len(servers)]; to != net.Self() && fit(to) {
				return to
			}
		}
	}
	return 0
}
