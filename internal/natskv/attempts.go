package natskv

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Attempts sends the requests of a client that must reach a bucket's leader within a TTL. It is not safe for concurrent
// use.
//
// A request to a failed leader is never answered, and one to a slow leader is answered late. The client cannot tell
// which it is, so it sends copies of the request at short intervals, and takes the first reply to any of them.
type Attempts struct {
	conn        *Conn
	timeout     time.Duration // of a call of Do
	interval    time.Duration // between the copies of a request
	pingTimeout time.Duration // after the first interval, for a server that may hang
	patience    time.Duration // with a server that answers pings
	failing     time.Time     // since when requests have failed on the current server; zero after a success
	failingOn   uint64        // that server, as the connection's count of reconnects
	repeated    bool
}

// Attempts returns the policy for requests that must succeed within ttl.
func (a API) Attempts(ttl time.Duration) *Attempts {
	const intervalMin, intervalMax = 400 * time.Millisecond, time.Second
	interval := min(max(ttl/10, intervalMin), intervalMax)
	return &Attempts{conn: a.conn, timeout: max(ttl/4*3, time.Second), interval: interval,
		pingTimeout: max(min(ttl/4-interval, interval*3/2), pingTimeout), patience: ttl / 10 * 3}
}

// With returns an API that sends unanswered requests again. Its caller must send one request at a time, and each must be
// safe to repeat. A refusal may concern only a later copy. A renewal counts from before its first copy.
func (a API) With(attempts *Attempts) API {
	a.attempts = attempts
	return a
}

// With is API.With for a bucket.
func (b *Bucket) With(attempts *Attempts) *Bucket {
	repeating := *b
	repeating.js = b.js.With(attempts)
	return &repeating
}

// Do bounds the requests that fn sends through API.With, and moves to another server if failures persist.
func (a *Attempts) Do(ctx context.Context, fn func(context.Context) error) error {
	at := a.conn.attempt(a.pingTimeout)
	limited, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	err := fn(limited)
	if err == nil || WrongRevision(err) || ctx.Err() != nil || at.failover(ctx, err, a.persistent(at)) {
		a.failing = time.Time{}
	}
	return err
}

// Repeated reports whether any request was sent more than once.
func (a *Attempts) Repeated() bool { return a.repeated }

// persistent records that an attempt is failing, and reports whether failures have outlasted the patience.
func (a *Attempts) persistent(at attempt) bool {
	if a.failing.IsZero() || a.failingOn != at.reconnects {
		a.failing, a.failingOn = at.began, at.reconnects
	}
	return time.Since(a.failing) >= a.patience
}

// request sends copies of m until one is answered or ctx ends. Meanwhile it checks whether to leave the server.
func (a *Attempts) request(ctx context.Context, m *nats.Msg) (*nats.Msg, error) {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		reply *nats.Msg
		err   error
	}
	first, moved := make(chan result, 1), make(chan struct{}, 1)
	send := func() {
		reply, err := a.conn.RequestMsgWithContext(ctx, m)
		if errors.Is(err, nats.ErrDisconnected) {
			loop.Wake(moved)
			return
		}
		select {
		case first <- result{reply, err}:
		default:
		}
	}
	var checking atomic.Bool
	at := a.conn.attempt(a.pingTimeout)
	again := time.NewTicker(a.interval)
	defer again.Stop()
	running.Go(send)
	for {
		select {
		case r := <-first:
			if !a.failing.IsZero() && r.err == nil && DecodeReply(r.reply.Data, nil) == nil {
				a.failing = time.Time{}
			}
			return r.reply, r.err
		case <-again.C:
			a.repeated = true
			running.Go(send)
			if !checking.Swap(true) {
				failing, persistent := at, a.persistent(at)
				running.Go(func() {
					defer checking.Store(false)
					if failing.failover(ctx, context.DeadlineExceeded, persistent) {
						loop.Wake(moved)
					}
				})
			}
		case <-moved:
			if !a.conn.awaitReconnect(ctx) || at.moved() { // Without a connection, the copy fails with the reason.
				at, a.repeated = a.conn.attempt(a.pingTimeout), true
				running.Go(send)
				again.Reset(a.interval)
			}
		}
	}
}
