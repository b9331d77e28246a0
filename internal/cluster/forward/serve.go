package forward

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

// served waits for the outcome of another server's command, and sends it there. That returns it to the pool.
type served struct {
	commandHead
	router *Router
	route  *Route // nil if the group is unknown here
	from   uint64
	passed bool // this server looks for the leader on the sender's behalf
	frame  []byte

	settle func(result any, err error) // see Group.Admit
}

var servedPool = sync.Pool{New: func() any { return new(served) }}

func (r *Router) receiveCommand(from uint64, kind peer.Kind, payload []byte) error {
	h, command, err := decodeCommand(kind, payload)
	if err != nil {
		return err
	}
	s := servedPool.Get().(*served)
	s.commandHead, s.router, s.route, s.from = h, r, r.find(h.group), from
	if err = s.propose(stream.Proposal{Encoded: command}); errors.Is(err, replica.ErrNotLeader) || errors.Is(err, replica.ErrReturning) {
		err = errNoLeader
	}
	if err != nil {
		s.Done(nil, err)
	}
	return nil
}

// propose offers the command to the local replica or, if the sender cannot reach the leader, passes it on.
func (s *served) propose(p stream.Proposal) error {
	rt := s.route
	epoch := epochKey{s.from, s.life, s.group, s.epoch}
	if rt == nil {
		s.router.unrouted.shut(epoch, time.Now())
		return errNoLeader
	}
	// Held until the command is queued: otherwise an earlier one could go back and shut the epoch in between, and be overtaken.
	rt.received.Lock()
	defer rt.received.Unlock()
	if !rt.received.admit(s.from, &s.commandHead, rt.group) || s.router.unrouted.isShut(epoch) {
		return errNoLeader
	}
	if s.unreached != 0 {
		switch st := rt.group.Status(); {
		case st.Leads:
		case st.Leader != s.unreached:
			return errNoLeader // The sender may be able to reach that one.
		case s.term != anyTerm && s.router.fences(s.unreached):
			return s.relay(p)
		default: // One of the two is of an earlier version: the command goes on as one of this server's.
			s.passed = true
			rt.Propose(p, s)
			return nil
		}
	}
	var refused *api.Error
	if s.settle, refused = rt.group.Admit(p); refused != nil {
		return refused
	}
	return rt.group.Propose(s.term, p, s)
}

// relay sends the command to the leader under its sender's name, so that the leader can keep that one's order whichever way its
// commands take.
func (s *served) relay(p stream.Proposal) error {
	h := s.commandHead
	h.unreached = 0
	if s.router.ask(pending{to: s.unreached, deadline: time.Now().Add(AskFor), call: relayed{s}}, h.kind(), h.appendTo(nil), p.Encoded) != nil {
		return errNoLeader
	}
	return nil
}

// relayed waits for the leader's answer, and hands it to the sender unchanged.
type relayed struct{ *served }

func (r relayed) lost(uint64) { r.Done(nil, replica.ErrUnknown) }

func (r relayed) answered(_ uint64, body []byte) error {
	r.reply(append(le.AppendUint64(r.frame[:0], r.id), body...))
	return nil
}

// Done queues the outcome; Router.Flush sends it.
func (s *served) Done(result any, err error) {
	if s.settle != nil {
		s.settle(result, err)
	}
	if refused, ok := errors.AsType[*api.Error](err); ok { // Every version decodes a refusal in a result.
		result, err = &stream.Result{Err: refused}, nil
	}
	var leader leadership
	switch rt := s.route; {
	case err == nil || rt == nil:
	case errors.Is(err, errNoLeader):
		rt.received.shut(s.life, s.epoch)
		leader = rt.group.Status().leadership()
	case errors.Is(err, replica.ErrUnknown) && rt.group.Status().Gone:
		err = ErrGone
	}
	s.reply(s.appendOutcome(s.frame[:0], result, err, leader))
}

func (s *served) reply(outcome []byte) {
	s.router.net.Reply(s.from, peer.KindOutcome, outcome, nil)
	s.router.unsent.add(s.from)
	if *s = (served{frame: outcome}); cap(s.frame) <= pooledBytesMax {
		servedPool.Put(s)
	}
}

// Flush sends the queued outcomes, with one write to each server.
func (r *Router) Flush() {
	var buf [8]uint64
	for _, server := range r.unsent.take(buf[:0]) {
		r.net.Flush(server)
	}
}

// unflushed is the set of servers for which outcomes are queued.
type unflushed struct {
	newest atomic.Uint64 // a member of the set, 0 if it is empty: most calls need no lock

	sync.Mutex
	servers []uint64
}

// add follows the queueing of an outcome.
func (u *unflushed) add(server uint64) {
	if u.newest.Load() == server {
		return
	}
	u.Lock()
	defer u.Unlock()
	if !slices.Contains(u.servers, server) {
		u.servers = append(u.servers, server)
	}
	u.newest.Store(server)
}

// take moves the set to dst. It precedes the flush.
func (u *unflushed) take(dst []uint64) []uint64 {
	if u.newest.Load() == 0 {
		return dst
	}
	u.Lock()
	defer u.Unlock()
	u.newest.Store(0)
	dst, u.servers = append(dst, u.servers...), u.servers[:0]
	return dst
}
