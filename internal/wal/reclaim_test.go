package wal

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Groups that are too large to be relocated pin old segments. Once they are compacted, the segments must be deleted
// without further writes.
func TestIdleLogDeletesSegmentsAfterCompaction(t *testing.T) {
	const groups, each = 30, 40
	l := testLog(t, vfs.NewMem())
	defer l.Close()
	for g := GroupID(1); g <= groups; g++ {
		for i := uint64(1); i <= each; i++ {
			put(t, l, Update{Group: g, Entries: entries(g, i, i+1, 1, 1000)})
		}
	}
	if oldest, newest := l.Stale(1), l.Stale(groups); oldest != each || newest != 0 || l.Stale(groups+1) != 0 {
		t.Fatalf("stale entries end at %d in the oldest group and at %d in the newest", oldest, newest)
	}
	for g := GroupID(1); g <= groups; g++ {
		put(t, l, Update{Group: g, Compact: Position{each, 1}})
		if stale := l.Stale(g); stale != 0 {
			t.Errorf("group %d is compacted, but has stale entries up to %d", g, stale)
		}
	}
	if n := len(l.files.open); n > segmentsPinned+2 {
		t.Errorf("%d segments remain", n)
	}
}
