package natskv

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

// This file has the failover policy. Long-running work starts with Persist, renews with Attempts, and watches with
// repeat. All three use Failover to leave a server that cannot serve them. So does reroute, for single requests.

const pingTimeout = 500 * time.Millisecond

// Failover reconnects to another server if err suggests that the connected one is paused or partitioned, and reports
// whether it reconnected. The connection's own pings may take minutes to notice. It does nothing unless c.Movable is set.
//
// A timeout can also mean that the bucket's leader has failed, and a reconnect might then pick the failed server. So
// Failover stays with a server that answers a ping, unless the caller sets persistent because the errors keep
// recurring.
func (c *Conn) Failover(err error, persistent bool) bool {
	// A single address of a cluster may be that of a load balancer.
	if !c.Movable || !c.IsConnected() || len(c.Servers()) < 2 && c.ConnectedClusterName() == "" {
		return false
	}
	switch server := c.ConnectedServerId(); {
	case HasCode(err, CodeUnavailable):
	case Denied(err), !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrInterrupted):
		return false
	case !persistent && c.FlushTimeout(pingTimeout) == nil, c.ConnectedServerId() != server:
		return false
	}
	return c.ForceReconnect() == nil
}

// Attempt returns Conn.Failover for the error of a request that is about to be sent. The function reports whether the
// connection has moved. It does not blame a new server for the failure of the previous one, so that many users of one
// connection cause a single reconnect. Nor does it leave a server that has just served another request: that server is
// only slow, and restarting every watch would add to the load.
func (a API) Attempt() (failover func(err error, persistent bool) bool) {
	began, before := time.Now(), a.conn.Stats().Reconnects
	return func(err error, persistent bool) bool {
		last := a.conn.committed.Load()
		slow := !Answered(err) && last != nil && last.After(began) && time.Since(*last) < 2*pingTimeout
		return a.conn.Stats().Reconnects != before || !slow && a.conn.Failover(err, persistent)
	}
}

// Persist retries fn while it fails with a Temporary error, and switches servers between attempts. It gives up at the
// time until, unless that is zero. retrying, if not nil, receives the error that causes the first retry.
func (a API) Persist(ctx context.Context, until time.Time, retrying func(error), fn func() error) error {
	const pauseMin, pauseMax = 100 * time.Millisecond, time.Second
	for pause := pauseMin; ; pause = min(2*pause, pauseMax) {
		failover := a.Attempt()
		err := fn()
		if !Temporary(err) || a.conn.IsClosed() || ctx.Err() != nil || !until.IsZero() && !time.Now().Before(until) {
			return err
		}
		if pause == pauseMin && retrying != nil {
			retrying(err)
		}
		failover(err, pause > pauseMin)
		if !loop.Sleep(ctx, pause) {
			return ctx.Err()
		}
	}
}

// repeat runs a watch again and again, until ctx is done or the connection is closed for good. It passes each error to
// failed and then pauses, longer each time unless the watch has called progress.
func (a API) repeat(ctx context.Context, failed func(error), watch func(progress func()) error) {
	const pauseMin, pauseMax = 100 * time.Millisecond, 2 * time.Second
	for pause := pauseMin; ctx.Err() == nil && !a.conn.IsClosed(); {
		failover := a.Attempt()
		err := watch(func() { pause = pauseMin })
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			failed(err)
			failover(err, pause > pauseMin)
			loop.Sleep(ctx, pause)
			pause = min(2*pause, pauseMax)
		}
	}
}

// errNotServed is a request that found no responder, although its bucket is not known to be gone.
var errNotServed = &Kind{ClassUnavailable, "the bucket is not being served"}

// Resolve settles an error of ClassNoResponder, which a deleted bucket and one without a leader both cause. It returns
// jetstream.ErrBucketNotFound or a Temporary error. Other errors are returned as they are.
func (b *Bucket) Resolve(ctx context.Context, err error) error {
	if Classify(err) != ClassNoResponder {
		return err
	}
	if _, failed := b.Reopen(ctx); errors.Is(failed, jetstream.ErrBucketNotFound) {
		return failed
	}
	return errNotServed.Errorf("%w", err)
}

// Attempts sends the requests of a client that must reach a bucket's leader within a TTL. It is not safe for concurrent
// use.
type Attempts struct {
	api               API
	timeout, patience time.Duration
	failing           time.Time // since when attempts have failed on the current server; zero after a success
}

// Attempts returns the policy for requests that must succeed within ttl.
func (a API) Attempts(ttl time.Duration) *Attempts {
	const timeoutMin = 400 * time.Millisecond
	return &Attempts{api: a, timeout: min(a.Timeout(), max(ttl/10, timeoutMin)), patience: ttl / 10 * 3}
}

// Do calls fn with a short timeout, because a request to a failed leader is never answered. It moves to another server
// if the failures persist.
func (a *Attempts) Do(ctx context.Context, fn func(context.Context) error) error {
	began, failover := time.Now(), a.api.Attempt()
	short, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	err := fn(short)
	switch {
	case err == nil, Conflict(err), ctx.Err() != nil:
		a.failing = time.Time{}
		return err
	case a.failing.IsZero():
		a.failing = began
	}
	if failover(err, time.Since(a.failing) >= a.patience) {
		a.failing = time.Time{}
	}
	return err
}
