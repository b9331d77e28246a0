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
	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

// inbound is the waiter of a command forwarded by another server. It sends the outcome back and then returns to its pool.
type inbound struct {
	commandHeader
	router *Router
	route  *Route // nil if the group is unknown here
	from   uint64
	passed bool // this server forwards the command as its own
	frame  []byte

	settle func(result any, err error) // see Group.Admit
}

var inboundPool = sync.Pool{New: func() any { return new(inbound) }}

func (r *Router) receiveCommand(from uint64, kind peer.Kind, payload []byte) error {
	h, command, err := decodeCommand(kind, payload)
	if err != nil {
		return err
	}
	s := inboundPool.Get().(*inbound)
	s.commandHeader, s.router, s.route, s.from = h, r, r.find(h.group), from
	if err = s.propose(stream.Proposal{Encoded: command}); errors.Is(err, replica.ErrNotLeader) || errors.Is(err, replica.ErrReturning) {
		err = errNoLeader
	}
	if err != nil {
		s.Done(nil, err)
	}
	// The buffer can be reused, because the log entry, queue or connection has its own copy of the command.
	bufpool.Put(payload)
	return nil
}

// propose offers the command to the local replica, or relays it if the sender cannot reach the leader.
func (s *inbound) propose(p stream.Proposal) error {
	rt := s.route
	epoch := epochKey{s.from, s.incarnation, s.group, s.epoch}
	if rt == nil {
		s.router.unrouted.reject(epoch, time.Now())
		return errNoLeader
	}
	// Hold the lock until the command is queued. Otherwise an earlier command from the same sender could be returned
	// for resending in the meantime, and this one would be stored ahead of it.
	rt.received.Lock()
	defer rt.received.Unlock()
	if !rt.received.admit(s.from, &s.commandHeader, rt.group) || s.router.unrouted.isRejected(epoch) {
		return errNoLeader
	}
	if s.unreached != 0 {
		switch st := rt.group.Status(); {
		case st.Leads:
		case st.Leader != s.unreached:
			return errNoLeader // The sender may be able to reach the actual leader.
		case s.term != anyTerm:
			return s.relay(p)
		default: // The sender named no term: forward the command as this server's own.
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

// relay passes another server's command on to the leader. It keeps the original header, so that the leader can keep the
// sender's commands in order even if they take different paths.
func (s *inbound) relay(p stream.Proposal) error {
	h := s.commandHeader
	h.unreached = 0
	if s.router.send(pending{to: s.unreached, deadline: time.Now().Add(ReplyTimeout), call: relayed{s}}, h.flow(), h.kind(), h.appendTo(nil), p.Encoded) != nil {
		return errNoLeader
	}
	return nil
}

// relayed is a command that this server has passed on to the leader for another server. The leader's reply is returned
// to that server unchanged.
type relayed struct{ *inbound }

func (r relayed) lost(uint64) { r.Done(nil, replica.ErrUnknown) }

func (r relayed) answered(_ uint64, body []byte) error {
	r.reply(append(le.AppendUint64(r.frame[:0], r.id), body...))
	return nil
}

// Done queues the outcome; Router.Flush sends it.
func (s *inbound) Done(result any, err error) {
	if s.settle != nil {
		s.settle(result, err)
	}
	if refused, ok := errors.AsType[*api.Error](err); ok { // Send the error inside a result, where every version can decode it.
		result, err = &stream.Result{Err: refused}, nil
	}
	var leader leadership
	switch rt := s.route; {
	case err == nil || rt == nil:
	case errors.Is(err, errNoLeader):
		rt.received.reject(s.incarnation, s.epoch)
		leader = rt.group.Status().leadership()
	case errors.Is(err, replica.ErrUnknown) && rt.group.Status().Gone:
		err = ErrGone
	}
	s.reply(s.appendOutcome(s.frame[:0], result, err, leader))
}

func (s *inbound) reply(outcome []byte) {
	s.router.net.Reply(s.from, peer.KindOutcome, outcome, nil)
	s.router.unsent.add(s.from)
	*s = (inbound{frame: outcome})
	if cap(s.frame) < bufpool.MinBytes {
		inboundPool.Put(s)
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

// add notes that command outcomes for a server are queued and need a flush. Call it after queuing the outcome.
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

// take empties the set and appends its servers to dst. Call it before flushing those servers, so that an outcome queued
// during the flush is not missed.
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
