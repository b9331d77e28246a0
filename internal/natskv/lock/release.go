package lock

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Before cluster format 14, a ticket that may have left an acquire on another server repeats its release for sweepFor.
const sweepFor, sweepPauseMax = 2 * time.Minute, 3 * time.Second

// release gives up the lock or the place in the queue. After a takeover, it lets the next holder start early.
func (t *ticket) release() error {
	t.renewals().remove(t)
	t.mu.Lock()
	t.mu.State, t.mu.lock = api.LockLost, nil
	t.mu.Unlock()
	attempts := t.js.Attempts(t.TTL)
	return t.js.Release(t.TTL, func(ctx context.Context) error {
		return t.retry().Do(ctx, func() error {
			return attempts.Do(ctx, func(ctx context.Context) error {
				retired, err := t.sendRelease(ctx, t.js.With(attempts), api.LockReleaseRequest{ID: t.id, Final: t.unanswered})
				// A server keeps the acquires and releases of one connection in order.
				if err == nil && t.unanswered && !retired && t.js.Conn().Stats().Reconnects != t.reconnects {
					go t.sweep()
				}
				return err
			})
		})
	})
}

// sweep undoes an acquire that a hung server delivers after the release, where the cluster cannot retire an id.
func (t *ticket) sweep() {
	ctx, cancel := context.WithTimeout(context.Background(), sweepFor)
	defer cancel()
	backoff := natskv.Backoff{Max: sweepPauseMax}
	for backoff.Sleep(ctx) && !t.js.Conn().IsClosed() {
		_, _ = t.sendRelease(ctx, t.js, api.LockReleaseRequest{ID: t.id}) // The next round tries again.
	}
}

// sendRelease releases a contender, and reports whether the cluster has retired its id.
func (o *Options) sendRelease(ctx context.Context, js natskv.API, req api.LockReleaseRequest) (retired bool, _ error) {
	var response api.LockResponse
	err := js.Request(ctx, o.subject("RELEASE"), req, &response)
	if req.Final && natskv.HasCode(err, api.ErrInvalidJSON.ErrCode) { // 0.6 refuses unknown fields.
		req.Final = false
		err = js.Request(ctx, o.subject("RELEASE"), req, &response)
	}
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return false, nil
	}
	return response.Reason == api.LockReasonFinal, err
}

// ReleaseFor releases a lock on behalf of a holder that has stopped. id is its Lock.ID. It has no effect on a lock that
// was taken with ordinary writes.
func ReleaseFor(ctx context.Context, js natskv.API, o Options, id string) error {
	_, err := o.sendRelease(ctx, js, api.LockReleaseRequest{ID: id, Final: true})
	return err
}

// ForceRelease frees the lock of the holder that has a token, and does not wait for that holder to stop.
func ForceRelease(ctx context.Context, js natskv.API, bucket, key string, token uint64) error {
	if err := checkKey(key); err != nil {
		return err
	}
	o := Options{Bucket: bucket, Key: key}
	b, err := openBucket(ctx, js, bucket)
	if err != nil {
		return o.withGrant(err)
	}
	err = js.Extension(ctx, o.subject("RELEASE"), b.Info.Config.Name, api.LockReleaseRequest{Token: token, Force: true}, nil)
	switch {
	case natskv.HasCode(err, api.ErrLockToken.ErrCode):
		return ErrWrongToken.Errorf("nothing was released: the server has no holder of %s with token %d", o.name(), token)
	case natskv.HasCode(err, api.ErrInvalidJSON.ErrCode), natskv.Classify(err) == natskv.ClassUnsupported:
		return ErrCannotForce
	}
	return o.withGrant(err)
}
