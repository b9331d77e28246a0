package forward

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

// forwarded is a command in flight to another server. It keeps the encoded command for a retry, because that server may
// not be the leader.
type forwarded struct {
	command
	route *Route
	epoch uint64
	frame []byte

	charged int // to the route's budget
}

// forwardedPool recycles the forwarded values of completed commands, unless their frame buffer is large.
var forwardedPool = sync.Pool{New: func() any { return new(forwarded) }}

const commandHeaderMax = 7 * 8 // encoded bytes

// commandsCounted is enough commands in flight for a route not to count as idle; see replica.Budget.
const commandsCounted = 16

// forward sends a command to another server.
func (rt *Route) forward(w destination, c command) error {
	others := int(min(rt.sent.count.Load(), commandsCounted))
	if admitted := c.order != 0; !admitted && !rt.queue.budget.Fits(others*commandBytesMin, c.memory()) {
		return replica.ErrOverloaded
	}
	now := time.Now()
	rt.sent.Lock() // Frames enter the connection in the order of their commands.
	defer rt.sent.Unlock()
	if !rt.sent.add(w, now) {
		return errNoLeader
	}
	if c.order == 0 {
		c.order, c.deadline = rt.queue.orders.Add(1), now.Add(LeaderTimeout)
	}
	if c.order <= rt.sent.floor {
		rt.sent.count.Add(-1)
		return replica.ErrUnavailable
	}
	f := forwardedPool.Get().(*forwarded)
	h := commandHeader{group: rt.id, incarnation: rt.router.incarnation, epoch: rt.sent.epoch, unreached: w.unreached}
	if !planted.TermNotNamed.On() {
		h.term, h.order = w.term, uint64(c.order)
	}
	if size := commandHeaderMax + c.Len(); size >= bufpool.MinBytes {
		f.frame = bufpool.Get(size)
	}
	f.frame = c.AppendTo(h.appendTo(f.frame[:0]))
	c.Proposal = stream.Proposal{Encoded: f.frame[len(f.frame)-c.Len():]}
	f.command, f.route, f.epoch = c, rt, h.epoch
	f.charged = c.memory() + c.Len() // The send queue has a copy.
	rt.queue.budget.Add(f.charged)
	err := rt.router.send(pending{to: w.to, deadline: now.Add(ReplyTimeout), call: f}, h.flow(), h.kind(), f.frame, nil)
	if err == nil {
		rt.sent.last = c.order
		return nil
	}
	f.uncharge()
	rt.sent.count.Add(-1)
	if errors.Is(err, peer.ErrFull) {
		return replica.ErrOverloaded
	}
	return errNoLeader
}

func (f *forwarded) uncharge() {
	f.route.queue.budget.Add(-f.charged)
	f.charged = 0
}

func (f *forwarded) answered(from uint64, body []byte) error {
	f.uncharge()
	rt, w := f.route, f.waiter
	var result any
	err := errorOf(body[0])
	switch body = body[1:]; {
	case err == nil:
		if result, err = decodeResult(rt.id, body); err != nil {
			return fmt.Errorf("decode the result of a command forwarded to Raft group %d: %w", rt.id, err)
		}
	case errors.Is(err, errNoLeader):
		l, err := decodeLeadership(body)
		if err == nil {
			f.redirect(from, l)
		}
		return err
	}
	var stored int64
	if err == nil || errors.Is(err, replica.ErrUnknown) {
		stored = f.order
	}
	if rt.sent.done(f.epoch, stored, false) { // done takes the lock, so forward has finished with f.
		rt.queue.flush()
	}
	*f = (forwarded{frame: f.frame})
	if cap(f.frame) < bufpool.MinBytes {
		forwardedPool.Put(f)
	} else {
		bufpool.Put(f.frame)
	}
	w.Done(result, err)
	return nil
}

// redirect handles a command that another server returned without proposing it. It records the leader that the server
// named, and queues the command to be sent again.
func (f *forwarded) redirect(from uint64, l leadership) {
	rt, now := f.route, time.Now()
	rt.hint.Store(&l)
	if l.server == 0 {
		rt.lastLeaderless.Store(from)
	}
	rt.queue.Lock()               // An epoch is abandoned under this lock.
	err := replica.ErrUnavailable // It was overtaken or has timed out.
	if rt.sent.current(f.epoch) && now.Before(f.deadline) {
		err = rt.queue.insert(f.command)
	}
	rt.queue.Unlock()
	if rt.sent.done(f.epoch, 0, true) && l.server != 0 && rt.sent.due(rt.leader(rt.group.Status()).term, now) {
		rt.queue.flush()
	}
	if err != nil {
		f.waiter.Done(nil, err)
	}
}

func (f *forwarded) lost(uint64) {
	f.uncharge()
	f.route.sent.done(f.epoch, f.order, true)
	if planted.SentTwice.On() {
		f.route.queue.enqueue(f.command)
		return
	}
	f.waiter.Done(nil, replica.ErrUnknown)
}
