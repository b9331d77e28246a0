package api

import (
	"testing"
	"time"
)

func TestJumpGrowth(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for began, want := range map[time.Time]uint64{now.Add(-time.Second): 100_000, now.Add(time.Hour): 0, {}: 0, time.Unix(0, 0): 0} {
		if got := JumpGrowth(began, now); got != want {
			t.Errorf("since %v: got %d, want %d", began, got, want)
		}
	}
}

func TestRestoredRevision(t *testing.T) {
	const clock = 1_800_000_000_000_000
	for name, c := range map[string]struct {
		last, by uint64
		memory   bool
		want     uint64
	}{
		"a file bucket":                     {3, RevisionJump, false, RevisionJump + 3},
		"a backup from before a loss":       {3, RevisionJump, true, clock},
		"a backup from just after a loss":   {clock - 5, RevisionJump, true, clock},
		"a backup that is ahead of a clock": {clock + 5, RevisionJump, true, clock + 5 + RevisionJump},
		"a chosen jump":                     {3, 10, true, 13},
	} {
		if got := RestoredRevision(c.last, c.by, c.memory, time.UnixMicro(clock)); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
