package lock

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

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
				return t.sendRelease(ctx, t.js.With(attempts), api.LockReleaseRequest{ID: t.id, Final: t.unanswered})
			})
		})
	})
}

// sendRelease releases a contender.
func (o *Options) sendRelease(ctx context.Context, js natskv.API, req api.LockReleaseRequest) error {
	err := js.Request(ctx, o.subject("RELEASE"), req, nil)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil
	}
	return err
}

// ReleaseFor releases a lock on behalf of a holder that has stopped. id is its Lock.ID. It has no effect on a lock that
// was taken with ordinary writes.
func ReleaseFor(ctx context.Context, js natskv.API, o Options, id string) error {
	return o.sendRelease(ctx, js, api.LockReleaseRequest{ID: id, Final: true})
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
