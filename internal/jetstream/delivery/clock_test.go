package delivery

import (
	"testing"
	"time"
)

// The clock of the consumers neither steps nor stays wrong for ever.
func TestClockFollowsWithoutSteps(t *testing.T) {
	for _, step := range []time.Duration{-3 * time.Hour, -time.Second, 0, time.Second, 3 * time.Hour} {
		var wall, monotonic time.Duration
		c := clock{wall: func() int64 { return int64(wall) }, monotonic: func() time.Duration { return monotonic }}
		pass := func(d time.Duration) (told time.Duration) {
			before := c.now()
			wall, monotonic = wall+d, monotonic+d
			return time.Duration(c.now() - before)
		}
		wall = 1000 * time.Hour
		if told := pass(time.Minute); told != time.Minute {
			t.Fatalf("a minute was %s", told)
		}
		wall += step
		var total time.Duration
		for range 40 * 60 {
			told := pass(time.Minute)
			total += told
			if told < 54*time.Second || told > 66*time.Second {
				t.Fatalf("after a step of %s a minute was %s", step, told)
			}
		}
		if now := time.Duration(c.now()); now != wall {
			t.Errorf("40 hours after a step of %s it is off by %s", step, now-wall)
		}
	}
}
