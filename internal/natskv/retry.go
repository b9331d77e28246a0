package natskv

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

// This file has the retry policy. Work that ends uses Retry, or Persist to switch servers as well. Work that restarts
// forever uses Backoff. Requests that must succeed within a TTL use Attempts.

// Backoff is a pause that doubles with each failure in a row.
type Backoff struct {
	Max  time.Duration // one second if zero
	last time.Duration
}

// Sleep pauses, and reports whether ctx is still live.
func (b *Backoff) Sleep(ctx context.Context) bool {
	const pauseMin = 100 * time.Millisecond
	b.last = min(max(2*b.last, pauseMin), cmp.Or(b.Max, time.Second))
	return loop.Sleep(ctx, b.last)
}

// Reset records a success.
func (b *Backoff) Reset() { b.last = 0 }

// Retry says how an operation that is safe to repeat is retried.
type Retry struct {
	While    func(error) bool // selects the errors to retry, usually Temporary or Recoverable
	Attempts int              // 0 for no limit
	Until    time.Time        // zero for no limit
	Retrying func(error)      // if not nil, it is called before each pause
}

// Do calls fn until it succeeds or r gives up, and returns its last error. If ctx ends during a pause, it returns the
// error of ctx.
func (r Retry) Do(ctx context.Context, fn func() error) error {
	var backoff Backoff
	for attempt := 1; ; attempt++ {
		err := fn()
		if err == nil || ctx.Err() != nil || attempt == r.Attempts || !r.Until.IsZero() && !time.Now().Before(r.Until) || !r.While(err) {
			return err
		}
		if r.Retrying != nil {
			r.Retrying(err)
		}
		if !backoff.Sleep(ctx) {
			return ctx.Err()
		}
	}
}

// Persist retries fn while it fails with a Temporary error, and switches servers between attempts. It gives up at the
// time until, unless that is zero. retrying, if not nil, receives the error that causes the first retry.
func (a API) Persist(ctx context.Context, until time.Time, retrying func(error), fn func() error) error {
	var failover func(error, bool) bool
	recurring := false
	return Retry{
		While: func(err error) bool { return Temporary(err) && !a.conn.IsClosed() },
		Until: until,
		Retrying: func(err error) {
			if !recurring && retrying != nil {
				retrying(err)
			}
			failover(err, recurring)
			recurring = true
		},
	}.Do(ctx, func() error {
		failover = a.Attempt()
		return fn()
	})
}

// Release calls fn, which frees something that would otherwise expire after ttl, and returns its error within the API's
// timeout. After an outage, it keeps calling fn in the background until ttl has passed or the connection is closed.
func (a API) Release(ttl time.Duration, fn func(context.Context) error) error {
	expiry := time.Now().Add(ttl)
	attempt := func() error {
		ctx, cancel := context.WithTimeout(context.Background(), min(a.Timeout(), time.Until(expiry)))
		defer cancel()
		return fn(ctx)
	}
	pending := func(err error) bool {
		return err != nil && !Permanent(err) && !a.conn.IsClosed() && time.Now().Before(expiry)
	}
	err := attempt()
	if pending(err) {
		go func() {
			_ = Retry{While: pending}.Do(context.Background(), func() error { // If this fails too, it expires.
				if !a.conn.IsConnected() { // The requests would fill the application's reconnect buffer.
					return nats.ErrDisconnected
				}
				return attempt()
			})
		}()
	}
	return err
}

// repeat runs a watch again and again, until ctx is done or the connection is closed for good. It passes each error to
// failed and then pauses, longer each time unless the watch has called progress.
func (a API) repeat(ctx context.Context, failed func(error), watch func(progress func()) error) {
	backoff := Backoff{Max: 2 * time.Second}
	for ctx.Err() == nil && !a.conn.IsClosed() {
		failover := a.Attempt()
		err := watch(backoff.Reset)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			failed(err)
			failover(err, backoff.last > 0)
			backoff.Sleep(ctx)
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
