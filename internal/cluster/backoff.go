package cluster

import (
	"time"
)

// backoff schedules retries with exponentially growing delays.
type backoff struct {
	next time.Time
	wait time.Duration
}

const (
	backoffMin = 500 * time.Millisecond
	backoffMax = 30 * time.Second
)

// isDue reports whether a retry is due, and if so schedules the next one.
func (a *backoff) isDue(now time.Time) bool {
	if now.Before(a.next) {
		return false
	}
	a.wait = min(max(2*a.wait, backoffMin), backoffMax)
	a.next = now.Add(a.wait)
	return true
}
