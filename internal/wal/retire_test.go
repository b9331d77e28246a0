package wal

import (
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/residue"
)

func roll(l *Log, space int64) (below uint64, err error) {
	l.Roll(space, func(r Rolled, failed error) { below, err = r.Below, failed })
	for l.Step() {
	}
	return below, err
}

// retire calls Retire until it is done or blocked, with other work between the calls.
func retire(l *Log, below uint64, space int64, large bool, between func()) (out Retirement, err error) {
	for range 1000 {
		l.Retire(below, space, large, func(r Retirement, failed error) { out, err = r, failed })
		between()
		for l.Step() {
		}
		if out.Done || out.Large != nil || err != nil {
			break
		}
	}
	return out, err
}

func TestRetireRemovesCompactedEntries(t *testing.T) {
	fs := vfs.NewMem()
	l := testLog(t, fs, func(o *Options) { o.CacheBytes = 40_000 })
	defer l.Close()
	secret := func(g GroupID, index uint64) string { return string(payload(g, index, 1, 600)) }
	secrets := []string{secret(1, 1), secret(1, 2), secret(2, 1)}
	found := func() int {
		all, err := residue.Find(fs, "data", secrets...)
		if err != nil {
			t.Fatal(err)
		}
		return len(all)
	}
	ref := newReference()
	ref.submit(t, l, Update{Group: 1, Entries: entries(1, 1, 4, 1, 600)}, Update{Group: 2, Entries: entries(2, 1, 2, 1, 600)})
	ref.submit(t, l, Update{Group: 3, Entries: entries(3, 1, 50, 1, 600)}, Update{Group: 4, Hard: &HardState{Term: 7, Vote: 2}})
	ref.submit(t, l, Update{Group: 1, Compact: Position{Index: 2, Term: 1}}, Update{Group: 2, Remove: true})
	below, err := roll(l, math.MaxInt64)
	if err != nil || found() != len(secrets) {
		t.Fatalf("%d secrets are on disk before the sweep: %v", found(), err)
	}
	if _, err := retire(l, below, 1000, true, func() {}); !errors.Is(err, ErrNoRoom) {
		t.Fatalf("without space: %v", err)
	}
	if out, err := retire(l, below, math.MaxInt64, false, func() {}); !slices.Equal(out.Large, []GroupID{3}) || err != nil {
		t.Fatalf("with a large group: %+v, %v", out, err)
	}
	if out, err := retire(l, below, math.MaxInt64, true, func() {}); !out.Done || err != nil || found() != 0 {
		t.Fatalf("%+v, %v; %d secrets are on disk", out, err, found())
	}
	if err := ref.check(l); err != nil {
		t.Fatal(err)
	}
}

func TestRollTakesNoSpaceThatItWasNotGiven(t *testing.T) {
	l := testLog(t, vfs.NewMem())
	defer l.Close()
	if _, err := roll(l, 1000); !errors.Is(err, ErrNoRoom) || l.files.spare != nil {
		t.Fatal(err)
	}
}

// A roll wastes the rest of a segment, so a quiet log must not get large ones.
func TestRollsOfAQuietLogWasteLittle(t *testing.T) {
	l := testLog(t, vfs.NewMem(), func(o *Options) { o.SegmentBytes = 4 * segmentBytesFirst })
	defer l.Close()
	ref := newReference()
	for i := range uint64(4) {
		ref.submit(t, l, Update{Group: 1, Entries: entries(1, i+1, i+2, 1, 600)})
		var out Rolled
		l.Roll(math.MaxInt64, func(r Rolled, _ error) { out = r })
		for l.Step() {
		}
		if out.Unused > segmentBytesFirst || out.Unused < segmentBytesFirst/2 {
			t.Fatalf("roll %d: %+v", i, out)
		}
		if _, err := retire(l, out.Below, math.MaxInt64, true, func() {}); err != nil {
			t.Fatal(err)
		}
	}
}

// The power fails before each write of a retirement, while other groups write.
func TestRetireCrashEveryWrite(t *testing.T) {
	for seed := range uint64(effort.Pick(2, 20)) {
		fs := simfs.New(seed, simfs.Strict)
		o := crashOptions(fs)
		o.BatchBytes = 4 << 10
		l, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		ref, rnd := newReference(), rand.New(rand.NewPCG(seed, 5))
		for range 2 {
			ref.work(t, l, rnd, 40)
			fs.SetHook(func(op simfs.Op) error {
				if op.Writes() {
					if err := reopen(fs.CrashClone(simfs.Outcome(rnd.IntN(4)), rnd.Uint64()), ref.clone()); err != nil {
						t.Fatalf("seed %d, cut before %s: %v", seed, op, err)
					}
				}
				return nil
			})
			below, err := roll(l, math.MaxInt64)
			if err != nil {
				t.Fatal(err)
			}
			out, err := retire(l, below, math.MaxInt64, true, func() { ref.submit(t, l, ref.randomUpdate(rnd)) })
			if !out.Done || err != nil {
				t.Fatalf("seed %d: %+v, %v", seed, out, err)
			}
			fs.SetHook(nil)
		}
		if err := errors.Join(ref.check(l), l.Close()); err != nil {
			t.Fatal(err)
		}
	}
}
