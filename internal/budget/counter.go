package budget

import "sync/atomic"

// holderMin is what each holder of a Counter may have even if the share is used up.
const holderMin = 64 << 10

// Counter counts the use of a share by holders that refuse work beyond it, such as the queues of all accounts. Concurrent
// callers may each exceed the share by one item. A nil Counter has no bound.
type Counter struct {
	limit int64
	used  atomic.Int64
}

// NewCounter returns a Counter for a share of limit bytes.
func NewCounter(limit int64) *Counter { return &Counter{limit: limit} }

// Fits reports whether a holder of held bytes may add n. It must leave an eighth of its own bytes free for the others.
// Its first item may have any size, unless the share is used up.
func (c *Counter) Fits(held, n int64) bool {
	if c == nil || held+n <= holderMin {
		return true
	}
	free := c.limit - c.used.Load()
	return n+held/8 <= free || (held == 0 && free > 0)
}

// Add counts n bytes, or releases them if n is negative.
func (c *Counter) Add(n int64) {
	if c != nil && n != 0 {
		c.used.Add(n)
	}
}

// Free returns the bytes that are left, which is negative if the share is exceeded.
func (c *Counter) Free() int64 { return c.limit - c.used.Load() }
