package api

import (
	"testing"
	"time"
)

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
