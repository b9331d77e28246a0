package wal

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/effort"
)

// churn writes and compacts entries of group 9, about this many segments of them, and returns the most segments that the
// log had.
func churn(t *testing.T, l *Log, segments int64) (most int) {
	t.Helper()
	for range segments * 4 {
		st, _ := l.State(9)
		size := int(l.o.SegmentBytes / 5)
		put(t, l, Update{Group: 9, Entries: entries(9, st.Last+1, st.Last+2, 1, size), Compact: Position{Index: st.Last}})
		most = max(most, len(l.files.open))
	}
	return most
}

// Nobody compacts uncommitted entries, or those of a replica that is out of service.
func TestLargeGroupsDoNotPinTheLog(t *testing.T) {
	for _, c := range []struct{ groups, entries uint64 }{{1, 100}, {8, 20}, {8, 10}} {
		fs := vfs.NewMem()
		l := testLog(t, fs, func(o *Options) { o.CacheBytes = 1 })
		ref := newReference()
		for i := uint64(1); i <= c.entries; i++ {
			for g := GroupID(1); g <= GroupID(c.groups); g++ {
				ref.submit(t, l, Update{Group: g, Entries: entries(g, i, i+1, 1+i/7, 1000)})
			}
			put(t, l)
		}
		if most := churn(t, l, 100); most > staleSegmentsMax+4 {
			t.Errorf("%+v: the log had %d segments", c, most)
		}
		put(t, l, Update{Group: 9, Remove: true})
		for range 2 {
			if err := ref.check(l); err != nil {
				t.Errorf("%+v: %v", c, err)
			}
			_ = l.Close()
			l = testLog(t, fs)
		}
		_ = l.Close()
	}
}

// Group 1 pins the oldest segment, but is not worth relocating while the large group 2 pins the following ones. Compacting
// group 2 must relocate group 1 without any further write. Otherwise group 1's replica would drop its entries as stale.
func TestRelocationFollowsCompactionOfALargeGroup(t *testing.T) {
	l := testLog(t, vfs.NewMem())
	defer l.Close()
	size := int(l.o.SegmentBytes / 5)
	put(t, l, Update{Group: 1, Entries: entries(1, 1, 4, 1, size)})
	for l.w.active.number == 1 {
		churn(t, l, 1)
	}
	put(t, l, Update{Group: 9, Remove: true})
	const last = 8 * staleSegmentsMax
	for i := uint64(1); i <= last; i++ {
		put(t, l, Update{Group: 2, Entries: entries(2, i, i+1, 1, size)})
	}
	if l.Stale(1) != 3 || l.Stale(2) == 0 {
		t.Fatalf("stale before the compaction: %d and %d", l.Stale(1), l.Stale(2))
	}

	put(t, l, Update{Group: 2, Compact: Position{Index: l.Stale(2), Term: 1}})
	if st, _ := l.State(1); l.Stale(1) != 0 || st.First != 1 || st.Last != 3 {
		t.Errorf("group 1 is stale up to %d: %+v", l.Stale(1), st)
	}
	if n := len(l.files.open); n > staleSegmentsMax+4 {
		t.Errorf("the log has %d segments", n)
	}
}

// A relocation pass visits every group. With thousands of small groups, one pass per compaction would stall the writer.
func TestCompactionOfASmallGroupStartsNoPass(t *testing.T) {
	l := testLog(t, vfs.NewMem())
	defer l.Close()
	size := int(l.o.SegmentBytes / 5)
	for g := GroupID(1); g <= 200; g++ { // Each pass can relocate only one of them, so most become stale.
		put(t, l, Update{Group: g, Entries: entries(g, 1, 2, 1, size)})
	}
	groups := l.sorted()
	i := slices.IndexFunc(groups, func(g *group) bool { return !g.pins && l.Stale(g.id) != 0 })
	if i < 0 {
		t.Fatal("no group is stale without pinning the oldest segment")
	}

	l.reclaimer.look.Store(false)
	l.Submit([]Update{{Group: groups[i].id, Compact: Position{Index: 1, Term: 1}}}, func(error) {})
	if l.reclaimer.look.Load() {
		t.Error("the compaction requested a pass")
	}
}

// A group's log may change between its relocation and the batch that makes that durable, and power may fail at any time.
func TestRelocationAmongUpdates(t *testing.T) {
	for seed := range effort.Pick[uint64](10, 30) {
		rnd, fs, ref := rand.New(rand.NewPCG(seed, 0)), simfs.New(seed, simfs.Strict), newReference()
		l := testLog(t, fs, func(o *Options) { o.SegmentBytes, o.CacheBytes, o.BatchBytes = 16<<10, 1, 2000 })
		for range 150 {
			ref.submit(t, l, ref.randomUpdate(rnd))
			if groups := l.sorted(); len(groups) > 0 && rnd.IntN(3) == 0 {
				l.reclaimer.move(groups[rnd.IntN(len(groups))])
			}
			for rnd.IntN(2) == 0 && l.Step() {
			}
			for _, g := range l.Groups() {
				if now := ref.now(g); now.matches(l, g, ref.history[g]) != nil {
					t.Fatalf("seed %d: %v", seed, now.matches(l, g, ref.history[g]))
				}
			}
		}
		after := testLog(t, fs.CrashClone(simfs.Outcome(seed%4), seed))
		if err := ref.check(after); err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		_, _ = l.Close(), after.Close()
	}
}

// A damaged group may wait for an operator for a long time. What it lost, and what it still has, must survive the deletion
// of the damaged segment.
func TestDamagedGroupDoesNotPinTheLog(t *testing.T) {
	for _, batches := range []int{1, 3} { // The copy of the rows in the next batch identifies one lost batch, but not three.
		t.Run(fmt.Sprint(batches), func(t *testing.T) {
			var updates [][]Update
			for i := uint64(1); i <= 8; i++ {
				updates = append(updates, []Update{{Group: 1, Entries: entries(1, i, i+1, 2, 100), Hard: &HardState{Term: 2, Vote: 5}}})
			}
			w := writeLog(t, updates...)
			for _, b := range w.batches[2 : 2+batches] {
				if err := w.fs.FlipBit("data/wal/"+segmentName(b.segment), b.offset()+9, 1); err != nil {
					t.Fatal(err)
				}
			}
			l := testLog(t, w.fs, func(o *Options) { *o = w.o })
			l.LossesRecorded()
			was, _ := l.State(1)
			if was.Damage == nil || was.Damage.Unknown != (batches > 1) {
				t.Fatalf("damage: %v", was.Damage)
			}
			churn(t, l, 2*staleSegmentsMax)
			if l.w.firstSegment != 1 {
				t.Fatal("the group was relocated with rows that an older release cannot read")
			}
			for range 2 {
				l.AllowLossRows()
				churn(t, l, 2*staleSegmentsMax)
				if len(l.files.open) > staleSegmentsMax+4 {
					t.Errorf("the log has %d segments", len(l.files.open))
				}
				_ = l.Close()
				l = testLog(t, w.fs, func(o *Options) { *o = w.o })
				now, _ := l.State(1)
				if d := now.Damage; d == nil || d.Unknown != was.Damage.Unknown || !reflect.DeepEqual(d.Lost, was.Damage.Lost) || now.Hard != was.Hard || now.Last != 8 {
					t.Fatalf("before: %+v, %+v; after: %+v, %+v", was, was.Damage, now, d)
				}
				for _, i := range []uint64{1, 2, 7, 8} {
					if got, err := l.Entries(nil, 1, i, i+1, 1<<20); err != nil || string(got[0].Data) != string(payload(1, i, 2, 100)) {
						t.Errorf("entry %d: %v", i, err)
					}
				}
			}
			_ = l.Close()
		})
	}
}

// A group can be removed and created again between the choice of groups to relocate and its own relocation.
func TestRelocationSkipsARemovedGroup(t *testing.T) {
	fs := vfs.NewMem()
	l := testLog(t, fs)
	put(t, l, Update{Group: 1, Entries: entries(1, 1, 4, 1, 10)})
	put(t, l, Update{Group: 1, Compact: Position{Index: 3, Term: 1}})
	chosen := l.sorted()[0]
	put(t, l, Update{Group: 1, Remove: true})
	put(t, l, Update{Group: 1, Entries: entries(1, 1, 9, 2, 10)})
	l.reclaimer.move(chosen)
	put(t, l)
	_ = l.Close()

	l = testLog(t, fs)
	defer l.Close()
	if s, _ := l.State(1); s.Last != 8 {
		t.Errorf("the new group has %+v", s)
	}
}
