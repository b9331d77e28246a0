package cleatkv

import (
	"context"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Increment adds amount, which may be negative, to the decimal integer in a key, and returns the new value and
// revision. A missing, deleted or expired key counts as 0, except with [MustExist]. Any other value, an overflow or the key of
// a lock is an error that changes nothing. The user must be allowed to read and write the key. On a mirror, it changes
// the origin.
//
// Without [KeepExpiry], every increment restarts the key's TTL: the given [TTL], or else its own. A key on a lease stays
// on it.
//
// Increment never repeats a request that got no reply; it returns [ErrUnknownOutcome]. It needs one request, however
// many clients change the key. On nats-server, it falls back to compare-and-swap.
func (b *Bucket) Increment(ctx context.Context, key string, amount int64, options ...IncrementOption) (value int64, revision uint64, err error) {
	c, err := b.Count(ctx, key, amount, options...)
	return c.Value, c.Revision, err
}

// Counter is a key after an increment.
type Counter struct {
	Value    int64
	Revision uint64

	left api.Remaining
}

// Remaining returns what was left of the key's TTL, or of the bucket's, by the server's clock. A lease may end the key
// earlier. ok is false if the key has no such deadline, or if the server is older than 0.14 and does not report it.
func (c Counter) Remaining() (left time.Duration, ok bool) { return c.left.Time, c.left.Time > 0 }

// Count is [Bucket.Increment] that also returns the key's remaining time. This counts within a fixed window of a minute:
//
//	c, err := b.Count(ctx, cleatkv.Key("logins", user), 1, cleatkv.TTL(time.Minute), cleatkv.KeepExpiry())
func (b *Bucket) Count(ctx context.Context, key string, amount int64, options ...IncrementOption) (_ Counter, err error) {
	s := settingsOf(options)
	q := api.IncrementRequest{Amount: &amount, IncrementOptions: s.increment}
	if s.hasTTL {
		q.TTL, err = s.ttl, checkTTL(s.ttl)
	}
	var counted natskv.Counted
	if err == nil {
		err = b.withKeyTTLs(ctx, func() error {
			return b.writeOnce(ctx, "increment", func() (err error) {
				counted, err = b.counters.Increment(ctx, key, q)
				return err
			})
		})
	}
	return Counter{counted.Value, counted.Revision, counted.Remaining}, failed("increment "+key, err)
}
