package cleatkv

import (
	"context"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Touch restarts a key's TTL and returns its entry, with one request. With a [TTL], the key gets that one. A missing,
// deleted or expired key stays absent, and yields [ErrNotFound]. A key is only read if neither it nor its bucket has a TTL.
// The user must be allowed to read and write the key. On a mirror, it changes the origin.
//
// Touches in quick succession share a revision, so a key may end early by 1% of its TTL, and by at most a second. A key on
// a lease stays on it, and the lease is not renewed.
//
// A touch with a TTL is never repeated after it got no reply; it returns [ErrUnknownOutcome]. Where the request is not
// available, as on nats-server, Touch falls back to compare-and-swap. The time of a new revision is then unknown, so the
// entry's Created is zero.
func (b *Bucket) Touch(ctx context.Context, key string, options ...TouchOption) (Entry, error) {
	var q api.TouchRequest
	var touched natskv.Touched
	touch := func() (err error) {
		touched, err = b.touches.Touch(ctx, key, q)
		return err
	}
	window, replied := natskv.Shared[replyWindow](b.api.Conn()), 0
	if err := window.enter(ctx, int(b.api.Conn().MaxPayload())); err != nil {
		return Entry{}, failed("touch "+key, err)
	}
	defer func() { window.leave(replied) }()
	var err error
	switch s := settingsOf(options); {
	case !s.hasTTL:
		err = b.persist(ctx, touch)
	case checkTTL(s.ttl) != nil:
		err = checkTTL(s.ttl)
	default:
		q.TTL = s.ttl
		err = b.withKeyTTLs(ctx, func() error { return b.writeOnce(ctx, "touch", touch) })
	}
	if err != nil {
		return Entry{}, failed("touch "+key, err)
	}
	replied = len(key) + len(touched.Value)
	return Entry{Key: key, Value: touched.Value, Revision: touched.Revision, Created: touched.Created}, nil
}
