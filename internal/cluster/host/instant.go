package host

import (
	"sync/atomic"
	"time"
)

// Instant is a moment that any goroutine may set and ask for. It keeps what a number of nanoseconds loses: how long ago it was
// does not change when the wall clock is set.
type Instant struct{ at atomic.Pointer[time.Time] }

// Set stores t.
func (i *Instant) Set(t time.Time) { i.at.Store(&t) }

// Get is the zero time if the instant was never set.
func (i *Instant) Get() time.Time {
	if t := i.at.Load(); t != nil {
		return *t
	}
	return time.Time{}
}
