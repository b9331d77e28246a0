package wal

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestBoundsFollowUpdates(t *testing.T) {
	l, ref, rnd := testLog(t, vfs.NewMem()), newReference(), rand.New(rand.NewPCG(1, 2))
	defer l.Close()
	bounds := map[GroupID]*Bounds{}
	for range 1000 {
		u := ref.randomUpdate(rnd)
		if bounds[u.Group] == nil {
			bounds[u.Group] = new(l.Bounds(u.Group))
		}
		ref.submit(t, l, u)
		if rnd.IntN(3) == 0 {
			continue
		}
		st, _ := l.State(u.Group)
		if first, last := bounds[u.Group].Range(); first != st.First || last != st.Last {
			t.Fatalf("range %d to %d, want %+v", first, last, st)
		}
		for i := max(st.First, 2) - 2; i <= st.Last+1; i++ {
			got, err := bounds[u.Group].Term(i)
			if want, wantErr := l.Term(u.Group, i); got != want || err != wantErr {
				t.Fatalf("term of %d: %d, %v; want %d, %v", i, got, err, want, wantErr)
			}
		}
	}
}

// Entries that the owner has consumed leave memory, except the newest ones, and can still be read.
func TestConsumedEntriesLeaveTheCache(t *testing.T) {
	l := testLog(t, vfs.NewMem(), func(o *Options) { o.SegmentBytes = 1 << 20 })
	defer l.Close()
	const size, each = 32 << 10, 100
	for i := uint64(1); i <= each; i++ {
		put(t, l, Update{Group: 1, Entries: entries(1, i, i+1, 1, size), Consumed: i - 1}, Update{Group: 2, Entries: entries(2, i, i+1, 1, size)})
	}
	if consumed, needed := len(l.group(1).tail), len(l.group(2).tail); consumed > consumedBytesKept/size || consumed < 8 || needed != each {
		t.Errorf("%d and %d entries are cached", consumed, needed)
	}
	if all, err := l.Entries(nil, 1, 1, each+1, 1<<30); err != nil || len(all) != each {
		t.Errorf("%d entries, %v", len(all), err)
	}
}
