// Package forward carries commands to the leader of their group, API requests to a server that can serve them, and the
// outcomes back.
//
// Each server has one Router, which tracks everything in flight. Each group has one Route, which tracks the leader and
// queues commands while there is none. Requests forwards API requests through the same router and routes.
//
// An outcome is one of: done, definitely not done, or unknown. A write with an unknown outcome is never resent. A server
// that cannot handle a command or request refuses it immediately, and names the leader if its own replica knows one; only
// the client's server waits and retries. The commands of one server for one group, and therefore those of each client,
// are proposed in arrival order.
package forward

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

var (
	// ErrMalformed is returned for a frame that cannot be decoded.
	ErrMalformed = errors.New("forward: malformed frame")

	// ErrNoSpace is a definite refusal: the disk is full, or the server's storage limit is reached.
	ErrNoSpace = errors.New("cluster: no space left for more messages")

	// ErrGone means that the stream was deleted before the command's outcome was known. Any effect of the command was
	// deleted with it.
	ErrGone = errors.New("cluster: the stream was deleted")
)

// Timeouts on the client's server.
const (
	ReplyTimeout  = 10 * time.Second // for another server's reply
	LeaderTimeout = 3 * time.Second  // for a leader, or another server that can serve the request
	GatherTimeout = time.Second      // for an optional reply

	// ReadRetryAfter is the delay after which an unanswered read is resent. The retry may take LeaderTimeout, and the
	// sum must stay below five seconds, the default timeout of most clients.
	ReadRetryAfter = 1500 * time.Millisecond
	// RetryGap is the delay before retrying a server that could not serve a request.
	RetryGap = 25 * time.Millisecond

	tickEvery = 100 * time.Millisecond
)

// Network connects this server with the others. Ask and Reply copy head and body and send them as one frame.
type Network interface {
	Self() uint64
	Reachable(server uint64) bool
	Responsive(server uint64) bool // reachable, and has sent something recently
	Silent(server uint64) bool     // reachable, but has sent no liveness message for a second

	// Ask sends a frame that expects a reply. After an error nothing was sent; peer.ErrFull means that the send queue is
	// full.
	Ask(to uint64, flow peer.Flow, kind peer.Kind, head, body []byte) error
	// Reply queues a reply frame until Flush. A reply can be lost only if the connection breaks, in which case the
	// requesting server reports an unknown outcome.
	Reply(to uint64, kind peer.Kind, head, body []byte)
	Flush(to uint64)
}

// Router matches replies to in-flight commands and requests, and times out those that get none.
type Router struct {
	net         Network
	find        func(group uint64) *Route // nil for a group that is unknown here
	incarnation uint64                    // identifies this process
	requests    *Requests                 // nil on a server without streams
	unsent      unflushed
	unrouted    unroutedEpochs

	mu      sync.Mutex
	last    uint64 // last id; starts at random, because a reply may be addressed to this server's previous process
	pending map[uint64]pending
	due     time.Time       // no deadline in pending is earlier
	waiting map[*Route]bool // routes with queued commands
}

// pending is a command or a request in flight.
type pending struct {
	to       uint64
	deadline time.Time
	call     call
}

// call is a command or request that awaits another server's reply: a *forwarded, relayed or requestCall value. The
// goroutine that removes a call from Router.pending must complete it.
type call interface {
	answered(from uint64, body []byte) error
	lost(to uint64)
}

// NewRouter returns a server's router.
func NewRouter(net Network, find func(group uint64) *Route) *Router {
	return &Router{net: net, find: find, incarnation: rand.Uint64(), last: rand.Uint64(), pending: make(map[uint64]pending), waiting: make(map[*Route]bool)}
}

// Run retries queued commands and enforces deadlines until ctx is done.
func (r *Router) Run(ctx context.Context) {
	for range loop.Every(ctx, tickEvery, nil) {
		r.tick(time.Now())
	}
}

func (r *Router) tick(now time.Time) {
	r.mu.Lock()
	due, waiting := r.due, slices.Collect(maps.Keys(r.waiting)) // order: groups are independent
	r.mu.Unlock()
	if due.Before(now) {
		r.abandon(func(p pending) bool { return p.deadline.Before(now) })
	}
	for _, rt := range waiting {
		rt.queue.flush()
		rt.queue.expire(now)
	}
	r.unrouted.expire(now)
	r.Flush()
}

// Receive handles a frame and may retain its payload. ok is false for a kind that the router does not handle. The caller
// must call Flush afterwards.
func (r *Router) Receive(from uint64, kind peer.Kind, payload []byte) (ok bool, err error) {
	switch kind {
	case peer.KindCommand, peer.KindFenced:
		return true, r.receiveCommand(from, kind, payload)
	case peer.KindRequest, peer.KindPass:
		if r.requests != nil {
			return true, r.requests.receive(from, payload, kind == peer.KindPass)
		}
		if len(payload) < 8 {
			return true, ErrMalformed
		}
		(&Requests{router: r}).Refer(Origin{Server: from, id: le.Uint64(payload)}, 0) // Released servers ask every peer.
		return true, nil
	case peer.KindOutcome, peer.KindAnswer:
		if len(payload) < 9 {
			return true, ErrMalformed
		}
		if c := r.take(le.Uint64(payload)); c != nil { // Otherwise it was abandoned.
			if err = c.answered(from, payload[8:]); err != nil {
				c.lost(from)
			}
		}
		return true, err
	}
	return false, nil
}

// Lost reports an unknown outcome for every call in flight to a server whose connection broke.
func (r *Router) Lost(server uint64) { r.abandon(func(p pending) bool { return p.to == server }) }

// Close reports an unknown outcome for every call in flight.
func (r *Router) Close() { r.abandon(func(pending) bool { return true }) }

// send writes a new call id into the first eight bytes of head and sends the frame. If it returns an error, nothing was
// sent. Otherwise p.call will later receive either the reply or an unknown outcome.
func (r *Router) send(p pending, flow peer.Flow, kind peer.Kind, head, body []byte) error {
	r.mu.Lock()
	r.last++
	id := r.last
	r.pending[id] = p
	if p.deadline.Before(r.due) {
		r.due = p.deadline
	}
	r.mu.Unlock()
	le.PutUint64(head, id)
	// If sending fails but the call is no longer pending, it has already been completed with an unknown outcome, for
	// example by Lost. The error must not be reported as well.
	if err := r.net.Ask(p.to, flow, kind, head, body); err != nil && r.take(id) != nil {
		return err
	}
	return nil
}

func (r *Router) take(id uint64) call {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.pending[id]
	delete(r.pending, id)
	return p.call
}

func (r *Router) abandon(which func(pending) bool) {
	var ended []pending
	r.mu.Lock()
	r.due = time.Now().Add(ReplyTimeout)
	for id, p := range r.pending { // order: outcomes are independent
		if which(p) {
			ended = append(ended, p)
			delete(r.pending, id)
		} else if p.deadline.Before(r.due) {
			r.due = p.deadline
		}
	}
	r.mu.Unlock()
	for _, p := range ended {
		p.call.lost(p.to)
	}
}

func (r *Router) setWaiting(rt *Route, waits bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if waits {
		r.waiting[rt] = true
	} else {
		delete(r.waiting, rt)
	}
}

// Holding reports whether any command is waiting for a leader. A command waits for at most LeaderTimeout.
func (r *Router) Holding() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.waiting) > 0
}
