package delivery

import (
	"sync"
	"time"
)

// clock is the consumers' time in Unix nanoseconds. It follows the wall clock because some deadlines are sent to other
// servers, but it never jumps. A jump backward would stall heartbeats, redeliveries and pauses, and a jump forward
// would expire everything that waits for a client.
//
// It advances with the monotonic clock, slightly faster or slower until it matches the wall clock again.
type clock struct {
	// The time sources; nil: the host's clocks.
	wall      func() int64
	monotonic func() time.Duration

	mu struct {
		sync.Mutex
		started   bool
		monotonic time.Duration // as last read
		now       int64         // as last returned
	}
}

// epoch is the origin of the monotonic clock.
var epoch = time.Now()

// clockSlew limits the correction to 1/clockSlew of the elapsed time.
const clockSlew = 10

// now returns the current time. It never goes backward.
func (c *clock) now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	wall, monotonic := c.read()
	if !c.mu.started {
		c.mu.started, c.mu.now = true, wall
	} else {
		passed := int64(monotonic - c.mu.monotonic)
		behind := wall - (c.mu.now + passed)
		c.mu.now += passed + min(max(behind, -passed/clockSlew), passed/clockSlew)
	}
	c.mu.monotonic = monotonic
	return c.mu.now
}

// in returns the time d from now.
func (c *clock) in(d time.Duration) int64 { return c.now() + int64(d) }

func (c *clock) read() (wall int64, monotonic time.Duration) {
	now := time.Now()
	wall, monotonic = now.UnixNano(), now.Sub(epoch)
	if c.wall != nil {
		wall = c.wall()
	}
	if c.monotonic != nil {
		monotonic = c.monotonic()
	}
	return wall, monotonic
}
