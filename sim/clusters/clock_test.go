package clusters

import (
	"sync"
	"time"
)

// clock is a wall clock, which may be wrong: it has an offset, runs too fast or too slow, and is set now and then.
type clock struct {
	mu     sync.Mutex
	from   time.Time     // since when it runs like this
	shown  int64         // what it showed then, in Unix nanoseconds
	faster float64       // by how much it runs faster than time
	ahead  time.Duration // added until the server restarts
}

func (c *clock) now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.read() + int64(c.ahead)
}

func (c *clock) setUntilRestart(ahead time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ahead = ahead
}

func (c *clock) read() int64 {
	if c.from.IsZero() {
		return time.Now().UnixNano()
	}
	passed := time.Since(c.from)
	return c.shown + int64(passed) + int64(c.faster*float64(passed))
}

// set moves the clock, and has it run at another rate from now on.
func (c *clock) set(by time.Duration, faster float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.from, c.shown, c.faster = time.Now(), c.read()+int64(by), faster
}
