package wal

import (
	"errors"
	"math/rand/v2"
	"syscall"
	"testing"

	"github.com/cleatkv/cleat/sim/simfs"
)

// Large batches are written once. Small ones go over written zeros, also in a segment that was preallocated.
func TestWALZeroesOnlyForSmallBatches(t *testing.T) {
	for _, refusal := range []error{nil, errors.ErrUnsupported} {
		fs := simfs.New(1, simfs.Strict)
		l := testLog(t, fs, func(o *Options) { o.SegmentBytes = 2 << 20 })
		var written, writes int64
		fs.SetHook(func(op simfs.Op) error {
			switch op.Kind {
			case "preallocate":
				return refusal
			case "write":
				written, writes = written+op.Len, writes+1
			}
			return nil
		})
		next := uint64(1)
		putBatches := func(n, size int) {
			written, writes = 0, 0
			for data := payload(1, 1, 1, size); n > 0; n, next = n-1, next+1 {
				put(t, l, Update{Group: 1, Entries: []Entry{{Index: next, Term: 1, Data: data}}})
			}
		}
		putBatches(24, 256<<10)
		putBatches(24, 256<<10)
		if once := written < 24*(256<<10)*11/10; once != (refusal == nil) {
			t.Errorf("preallocation returns %v: %d bytes written for 6 MiB", refusal, written)
		}
		putBatches(64, 100)
		before := l.w.active.unwrittenFrom
		if ahead := before - int64(l.w.next)*sectorSize; ahead < zeroAheadBytes/2 {
			t.Errorf("preallocation returns %v: %d bytes are zeroed ahead of small batches", refusal, ahead)
		}
		putBatches(64, 100)
		if writes != 64 {
			t.Errorf("preallocation returns %v: %d writes for 64 small batches", refusal, writes)
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// A power cut at any point of a preallocated segment's life loses nothing that was acknowledged and reports no damage.
func TestWALCrashInPreallocatedSegments(t *testing.T) {
	fs, ref, rnd := simfs.New(1, simfs.Strict), newReference(), rand.New(rand.NewPCG(1, 7))
	l, err := Open(crashOptions(fs))
	if err != nil {
		t.Fatal(err)
	}
	preallocated := 0
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind == "preallocate" {
			preallocated++
		}
		if op.Writes() {
			outcome := []simfs.Outcome{simfs.Prefix, simfs.Subset}[op.Seq%2]
			if err := reopen(fs.CrashClone(outcome, uint64(op.Seq)), ref.clone()); err != nil {
				t.Fatalf("power cut before %v: %v", op, err)
			}
		}
		return nil
	})
	for round := range 8 {
		l.batchSize.average.Store(int64(1-round%2) * 100 * largeBatchBytes) // Odd rounds zero ahead.
		ref.work(t, l, rnd, 12)
	}
	if err := l.Close(); err != nil || preallocated < 2 {
		t.Fatalf("%d segments were preallocated: %v", preallocated, err)
	}
}

func TestEncryptedWALCrashInPreallocatedSegments(t *testing.T) {
	encrypted(t, TestWALCrashInPreallocatedSegments)
}

// A preallocated segment keeps its space when the disk fills up, so the log reports NoSpace and does not fail.
func TestWALPreallocationReservesSpace(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	l := testLog(t, fs)
	next := uint64(1)
	for l.w.active.number < 2 {
		l.batchSize.average.Store(100 * largeBatchBytes)
		put(t, l, Update{Group: 1, Entries: entries(1, next, next+1, 1, 4000)})
		next++
	}
	fs.SetCapacity(4096)
	for range 10 {
		put(t, l, Update{Group: 1, Entries: entries(1, next, next+1, 1, 4000)})
		next++
	}
	if !l.NoSpace() || errors.Is(l.Err(), syscall.ENOSPC) {
		t.Errorf("NoSpace is %t, error %v", l.NoSpace(), l.Err())
	}
	wantEntries(t, l, 1, entries(1, 1, next, 1, 4000))
}
