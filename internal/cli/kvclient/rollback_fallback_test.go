package kvclient

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

func TestUnreportedSplitAgreesWithTheServer(t *testing.T) {
	t.Parallel()
	b := startRetained(t, "memory")
	core, err := natskv.Open(b.ctx, b.JS, "B")
	b.check(err)
	b.put("db.a", "old")
	_, err = core.Commit(b.ctx, []natskv.Op{{Key: "db.a"}, {Key: "web.a"}, {Key: "db.b"}, {Key: "db.c"}})
	b.check(err)
	b.put("db.b", "later")
	for filter, wantSplits := range map[string]int{">": 3, "db.>": 3, "web.>": 0} {
		now, _, err := core.ReadAt(b.ctx, filter, &api.ReadAtRequest{})
		b.check(err)
		splits := 0
		for revision := range uint64(7) {
			then, want, err := core.ReadAt(b.ctx, filter, &api.ReadAtRequest{Revision: &revision})
			b.check(err)
			got, err := unreportedSplit(b.ctx, core, filter, then, now)
			b.check(err)
			if got.Split() != want.Split() || got != nil && *got != *want {
				t.Errorf("%s at %d: got %+v, want %+v", filter, revision, got, want)
			}
			if got.Split() {
				splits++
			}
		}
		if splits != wantSplits {
			t.Errorf("%s: %d revisions split the transaction, want %d", filter, splits, wantSplits)
		}
	}
}
