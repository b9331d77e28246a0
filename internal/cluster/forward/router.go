// Package forward is the one way to the server that can do it. It carries commands to the leader of their group, API requests to a
// server that can answer them, and the outcomes back.
//
// The Router is one for a server, and knows what is in flight. A Route is one for a group: it knows who leads, and holds the
// commands that wait for a leader. Requests sends API requests by the same router and routes.
//
// What it reports is true: done, definitely not done, or unknown. A write whose outcome is unknown is never sent again. A server
// that gets something it cannot do says so at once, and names the leader if its own replica knows one; the waiting is done on the
// server of the client. The commands of one server for one group, and so those of each client, are proposed in the order in which
// they came.
package forward

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
)

var (
	// ErrMalformed is a frame that cannot be decoded.
	ErrMalformed = errors.New("remote: malformed frame")

	// ErrNoSpace is definite: the disk has no room for more messages, or the streams of the server are at its limit.
	ErrNoSpace = errors.New("cluster: no space left for more messages")

	// ErrGone: the stream was deleted before the outcome was known, and with it any effect of the command.
	ErrGone = errors.New("cluster: the stream was deleted")
)

// How long the server of a client waits.
const (
	AskFor  = 10 * time.Second // for the answer of another server
	HoldFor = 3 * time.Second  // for a leader, or another server that can answer
	LookFor = time.Second      // for an answer that it can do without

	// SecondTry is when an unanswered read is sent again. Both tries end within the five seconds that most clients wait.
	SecondTry = 1500 * time.Millisecond
	// RetryGap is how long a server that could not answer is left alone.
	RetryGap = 25 * time.Millisecond

	tickEvery = 100 * time.Millisecond
)

// Network connects this server with the others. A frame is its head followed by its body, and is copied.
type Network interface {
	Self() uint64
	Reachable(server uint64) bool
	Responsive(server uint64) bool                   // reachable, and heard from lately
	Told(server uint64, name string) json.RawMessage // in its greeting

	// Ask sends a frame that wants an answer. After an error nothing was sent; peer.ErrFull means that too much is queued.
	Ask(to uint64, kind peer.Kind, head, body []byte) error
	// Reply queues a frame until Flush. If it is lost so is the connection, and the other side reports an unknown outcome.
	Reply(to uint64, kind peer.Kind, head, body []byte)
	Flush(to uint64)
}

// Router matches answers with the commands and requests that are in flight, and ends those that get none.
type Router struct {
	net      Network
	find     func(group uint64) *Route // nil for a group that is unknown here
	life     uint64                    // names this process
	requests *Requests                 // nil on a server without streams
	unsent   unflushed
	unrouted unroutedEpochs

	mu      sync.Mutex
	last    uint64 // id; random at first, since an answer may be meant for this server before its restart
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

// call is a *forwarded, a relayed or an asked. The goroutine that takes it from the table ends it.
type call interface {
	answered(from uint64, body []byte) error
	lost(to uint64)
}

// NewRouter makes the router of a server.
func NewRouter(net Network, find func(group uint64) *Route) *Router {
	return &Router{net: net, find: find, life: rand.Uint64(), last: rand.Uint64(), pending: make(map[uint64]pending), waiting: make(map[*Route]bool)}
}

// Run retries queued commands and enforces deadlines until ctx is done.
func (r *Router) Run(ctx context.Context) {
	ticker := time.NewTicker(tickEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			r.tick(time.Now())
		}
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

// Receive handles a frame, whose payload it may keep; ok is false for a kind that is not the router's. Flush must follow.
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
		(&Requests{router: r}).Refer(Asker{Server: from, id: le.Uint64(payload)}, 0) // Released servers ask every peer.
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

// Lost reports unknown outcomes for what is in flight to a server whose connection broke.
func (r *Router) Lost(server uint64) { r.abandon(func(p pending) bool { return p.to == server }) }

// Close does so for everything in flight.
func (r *Router) Close() { r.abandon(func(pending) bool { return true }) }

// ask sends a frame, with a new id in the first eight bytes of its head. Either it returns an error and nothing was sent, or the
// call will be ended.
func (r *Router) ask(p pending, kind peer.Kind, head, body []byte) error {
	r.mu.Lock()
	r.last++
	id := r.last
	r.pending[id] = p
	if p.deadline.Before(r.due) {
		r.due = p.deadline
	}
	r.mu.Unlock()
	le.PutUint64(head, id)
	if err := r.net.Ask(p.to, kind, head, body); err != nil && r.take(id) != nil { // Lost may have come first.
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
	r.due = time.Now().Add(AskFor)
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
