package delivery

import (
	"testing"
	"time"
)

// The consumers' clock never jumps, and converges to the wall clock.
func TestClockFollowsWithoutSteps(t *testing.T) {
	for _, step := range []time.Duration{-3 * time.Hour, -time.Second, 0, time.Second, 3 * time.Hour} {
		var wall, monotonic time.Duration
		c := clock{wall: func() int64 { return int64(wall) }, monotonic: func() time.Duration { return monotonic }}
		pass := func(d time.Duration) (elapsed time.Duration) {
			before := c.now()
			wall, monotonic = wall+d, monotonic+d
			return time.Duration(c.now() - before)
		}
		wall = 1000 * time.Hour
		if elapsed := pass(time.Minute); elapsed != time.Minute {
			t.Fatalf("a minute was %s", elapsed)
		}
		wall += step
		var total time.Duration
		for range 40 * 60 {
			elapsed := pass(time.Minute)
			total += elapsed
			if elapsed < 54*time.Second || elapsed > 66*time.Second {
				t.Fatalf("after a step of %s a minute was %s", step, elapsed)
			}
		}
		if now := time.Duration(c.now()); now != wall {
			t.Errorf("40 hours after a step of %s it is off by %s", step, now-wall)
		}
	}
}
