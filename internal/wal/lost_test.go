package wal

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A group that restarted from scratch in a log that has lost it would forget its votes and acknowledgements.
func TestLossOfAllSegmentsIsKnownUntilRecorded(t *testing.T) {
	fs := vfs.NewMem()
	l := testLog(t, fs)
	put(t, l, Update{Group: 1, Entries: entries(1, 1, 3, 1, 10)})
	l.Close()
	if err := fs.RemoveAll("data/wal"); err != nil {
		t.Fatal(err)
	}
	const recorded = 3
	for start := uint64(1); start <= recorded+1; start++ {
		l = testLog(t, fs, func(o *Options) { o.Existing = true })
		if st, ok := l.State(1); ok || (st.Damage != nil) != (start <= recorded) {
			t.Errorf("start %d: the group is there: %t, its damage: %v", start, ok, st.Damage)
		}
		if start == recorded {
			l.LossesRecorded()
		}
		put(t, l, Update{Group: 2, Entries: entries(2, start, start+1, 1, 10)})
		l.Close()
	}
}
