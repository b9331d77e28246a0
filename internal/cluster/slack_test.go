package cluster

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
)

type garbageEngine struct {
	storage.Engine
	garbage, live int64
}

func (e garbageEngine) Garbage() (garbage, live int64) { return e.garbage, e.live }

func TestCompactionSlack(t *testing.T) {
	const mib = 1 << 20
	now := time.Unix(1, 0)
	for _, c := range []struct {
		name                         string
		garbage, live, written, disk int64
		postponed                    int // of ten such streams in one round
	}{
		{"busy", 8 * mib, 4 * mib, mib, 0, 10},
		{"idle", 8 * mib, 4 * mib, 0, 0, 0},
		{"written slowly", 8 * mib, 4 * mib, 1000, 0, 0},
		{"mostly garbage", 20 * mib, 4 * mib, mib, 0, 0},
		{"beyond the server's share", 40 * mib, 20 * mib, 2 * mib, 0, 3},
		{"on a small disk", 8 * mib, 4 * mib, mib, 1024 * mib, 2},
	} {
		var s compactionSlack
		for round := range 2 {
			postponed := 0
			for range 10 {
				if s.postpone(garbageEngine{garbage: c.garbage, live: c.live}, c.written, c.disk, now.Add(time.Duration(round))) {
					postponed++
				}
			}
			if postponed != c.postponed {
				t.Errorf("%s, round %d: %d streams postpone compaction, want %d", c.name, round, postponed, c.postponed)
			}
		}
	}
}
