package stream

import (
	"fmt"
	"testing"
)

// A put may reach the log between the guard's decision on a compaction's purge and that purge. The purge must then remove only
// what the guard has seen.
func TestGuardedPurgeSparesAPutAheadOfIt(t *testing.T) {
	marker := func(w *retainWorld) { w.put("k.a", "", "old"); w.put("k.a", delHeader, "") }
	for _, c := range []struct {
		name    string
		prepare func(w *retainWorld)
		keep    uint64
		left    string // the revisions
	}{
		{"absent key", func(w *retainWorld) { w.put("k.other", "", "v") }, 0, "[2 3]"},
		{"absent key, keep one", func(w *retainWorld) { w.put("k.other", "", "v") }, 1, "[2 3]"},
		{"marker", marker, 0, "[3 4]"},
		{"marker, keep one", marker, 1, "[2 3 4]"},
		{"value after a marker, keep one", func(w *retainWorld) {
			marker(w)
			w.put("k.a", "", "again")
		}, 1, "[3 4 5]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newRetainWorld(t, "memory", retainConfig(10, "1h"))
			c.prepare(w)
			guarded, ok := w.s.GuardKeyPurge(Purge{Filter: "k.a", Keep: c.keep}, int64(w.twin.now))
			w.put("k.a", "", "new")
			w.put("k.a", "", "newer")
			w.apply(EncodePurge(&guarded))
			var left []uint64
			w.s.engine.SubjectSeqs("k.a", 0, func(seq uint64) bool {
				left = append(left, seq)
				return true
			})
			if !ok || fmt.Sprint(left) != c.left {
				t.Errorf("the purge %+v (allowed: %t) leaves %v, want %s", guarded, ok, left, c.left)
			}
		})
	}
}
