package cleatkv

import (
	"context"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Increment adds amount, which may be negative, to the decimal integer in a key, and returns the new value and
// revision. A missing, deleted or expired key counts as 0. Any other value, an overflow or the key of a lock is an error
// that changes nothing. The user must be allowed to read and write the key. On a mirror, it changes the origin.
//
// Every increment restarts the key's TTL: the given [TTL], or else its own. A key on a lease stays on it.
//
// Increment never repeats a request that got no reply; it returns [ErrUnknownOutcome]. It needs one request, however
// many clients change the key. On nats-server, it falls back to compare-and-swap.
func (b *Bucket) Increment(ctx context.Context, key string, amount int64, options ...IncrementOption) (value int64, revision uint64, err error) {
	s := settingsOf(options)
	q := api.IncrementRequest{Amount: &amount}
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
	return counted.Value, counted.Revision, failed("increment "+key, err)
}
