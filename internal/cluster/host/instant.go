package host

import (
	"sync/atomic"
	"time"
)

// Instant is a time.Time that is safe for concurrent use. Unlike atomic Unix nanoseconds, it keeps the monotonic clock
// reading, so its age is not affected by changes of the wall clock.
type Instant struct{ at atomic.Pointer[time.Time] }

// Set stores t.
func (i *Instant) Set(t time.Time) { i.at.Store(&t) }

// Get returns the stored time, or the zero time if none was set.
func (i *Instant) Get() time.Time {
	if t := i.at.Load(); t != nil {
		return *t
	}
	return time.Time{}
}
