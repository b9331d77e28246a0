package forward

import (
	"errors"
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

// Group is a replicated group as this server sees it.
type Group interface {
	Status() Status
	Servers() []uint64 // that have a replica, or are to get one

	// Propose offers a command to the local replica, like replica.Replica.ProposeIn. Without one it returns replica.ErrNotLeader.
	// It is called under the locks that keep commands in order, so it must not wait for Route.Requeue.
	Propose(term uint64, p stream.Proposal, w replica.Waiter) error

	// Admit checks a command of another server before it is proposed. If settle is not nil, it gets the outcome.
	Admit(p stream.Proposal) (settle func(result any, err error), refused *api.Error)
}

// Status is what this server knows of a group at first hand.
type Status struct {
	Replica bool   // there is one here
	Member  bool   // and it knows the voters
	Leads   bool   // and it leads
	Leader  uint64 // the server that leads according to it, or 0
	Term    uint64 // that it is in
	Gone    bool   // the group was deleted
}

// leadership is a server and the term for which it was elected. Either is 0 if it is not known.
type leadership struct{ server, term uint64 }

func (st Status) leadership() leadership {
	if st.Leader == 0 {
		return leadership{}
	}
	return leadership{st.Leader, st.Term}
}

// firstTerm is named while no term is known. It is right for a new group, and safe for any, since no leader comes before it.
const firstTerm = replica.GenesisTerm + 1

// way is where commands are sent.
type way struct {
	to        uint64
	unreached uint64 // if it is not 0 this is the leader, and the other server is asked to pass the commands on
	term      uint64
}

// Route is the way to the leader of one group.
type Route struct {
	router *Router
	id     uint64
	group  Group

	queue    proposalQueue
	sent     sentEpoch
	received receivedEpochs

	hint atomic.Pointer[leadership] // the leader according to another server

	// While no leader is known the members are asked in turn. Requests move on each time. Commands have to stay in order, and move
	// on only when a member has said that it knows no leader either.
	asked, unaware atomic.Uint64
}

// NewRoute makes the route of a group.
func (r *Router) NewRoute(id uint64, g Group) *Route {
	rt := &Route{router: r, id: id, group: g}
	rt.hint.Store(&leadership{})
	rt.queue.offer, rt.queue.waits = rt.offer, func(waits bool) { r.setWaiting(rt, waits) }
	return rt
}

// Propose offers a command to the leader, here or on another server, now or as soon as there is one. It copies the command. The
// waiter is always called, perhaps before Propose returns.
func (rt *Route) Propose(p stream.Proposal, w replica.Waiter) { rt.queue.propose(p, w) }

// LeaderChanged retries the commands that wait for a leader.
func (rt *Route) LeaderChanged() { rt.queue.flush() }

// Close refuses the commands that wait for a leader, now and later.
func (rt *Route) Close() { rt.queue.close() }

// InTerm marks the waiter of a command that must not go to another leader.
type InTerm struct{ replica.Waiter }

// Requeue takes the commands that the local replica gives back, see replica.Config.Again. They wait for the next leader; those of
// other servers return to their senders.
func (rt *Route) Requeue(commands [][]byte, waiters []replica.Waiter) {
	var own []command
	for i, w := range waiters {
		if s, ok := w.(*served); ok && !s.passed {
			w.Done(nil, errNoLeader)
		} else if _, ok := w.(InTerm); ok {
			w.Done(nil, replica.ErrUnavailable)
		} else {
			own = append(own, held(stream.Proposal{Encoded: commands[i]}, w))
		}
	}
	if len(own) > 0 {
		rt.queue.putBack(own)
	}
}

// offer makes one attempt, see proposalQueue.offer. The local replica is asked only when nothing is in flight to another server.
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
	if free {
		switch err := rt.group.Propose(anyTerm, c.Proposal, c.waiter); {
		case errors.Is(err, replica.ErrReturning):
			return errNoLeader // Earlier commands are about to be queued.
		case !errors.Is(err, replica.ErrNotLeader):
			return err
		}
		st = rt.group.Status()
	}
	net, l := rt.router.net, rt.leader(st)
	w := way{to: l.server, term: max(l.term, firstTerm)}
	if !st.Replica && (w.to == 0 || !net.Responsive(w.to)) {
		// The hint may name a leader that is gone, or one that only this server cannot reach.
		if other := rt.memberAfter(rt.unaware.Load()); other != 0 && other != w.to {
			w.to, w.unreached = other, w.to
		}
	}
	if w.to == 0 || w.to == net.Self() {
		return errNoLeader
	}
	return rt.forward(w, c)
}

// Leader is the server that leads as far as is known here, or 0.
func (rt *Route) Leader() uint64 { return rt.leader(rt.group.Status()).server }

func (rt *Route) leader(st Status) leadership {
	own, hint := st.leadership(), *rt.hint.Load()
	switch {
	case own.server == hint.server: // The local replica may have missed that it was elected again.
		return leadership{own.server, max(own.term, hint.term)}
	case own.server != 0, st.Member: // A member knows better than a hint.
		return own
	}
	return hint
}

// LeaderHere is the leader according to the local replica, or 0. Other servers get no more than this: two that passed on hints
// could send a third back and forth for ever.
func (rt *Route) LeaderHere() uint64 { return rt.group.Status().Leader }

// LeaderHint notes who leads according to another server.
func (rt *Route) LeaderHint(server uint64) {
	if server != 0 && server != rt.router.net.Self() && server != rt.hint.Load().server {
		rt.hint.Store(&leadership{server: server})
	}
}

// NotLeading notes that a server does not lead.
func (rt *Route) NotLeading(server uint64) {
	if hint := rt.hint.Load(); hint.server == server {
		rt.hint.CompareAndSwap(hint, &leadership{})
	}
}

// remoteLeader is the leader if that is another server, and whether it responds.
func (rt *Route) remoteLeader() (server uint64, responsive bool) {
	if to := rt.Leader(); to != 0 && to != rt.router.net.Self() {
		return to, rt.router.net.Responsive(to)
	}
	return 0, false
}

// Nearest is the server for a request that takes a replica: the leader if it responds, otherwise the reachable members in turn;
// 0 if there is none but this one.
func (rt *Route) Nearest() uint64 {
	if to, ok := rt.remoteLeader(); ok {
		return to
	}
	to := rt.memberAfter(rt.asked.Load())
	rt.asked.Store(to)
	return to
}

// NearestBut is Nearest without a server that could not answer.
func (rt *Route) NearestBut(not uint64) uint64 {
	to := rt.Nearest()
	if not == 0 || to != not {
		return to
	}
	if to = rt.memberAfter(not); to == not {
		return 0
	}
	return to
}

// memberAfter picks the next member that responds, or else the next that is reachable. A member that is cut off from the others
// does not know the leader, and must not be the only one to be asked.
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
