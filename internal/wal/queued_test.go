package wal

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/sim/simfs"
)

// Whichever goroutine writes a submission, it is acknowledged once, in order, and without a later submission.
func TestWriteQueuedBesideTheWriter(t *testing.T) {
	const groups, rounds = 4, 300
	o := testOptions(vfs.NewMem(), func(o *Options) { o.Stepped = false })
	l, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	var owners sync.WaitGroup
	for g := GroupID(1); g <= groups; g++ {
		owners.Go(func() {
			acked := make(chan uint64, rounds)
			for i := uint64(1); i <= rounds; i++ {
				updates, done := []Update{{Group: g, Entries: entries(g, i, i+1, 1, 200)}}, func(error) { acked <- i }
				if g == groups {
					l.Submit(updates, done)
				} else {
					l.Queue(updates, done)
					l.WriteQueued()
				}
				if got := <-acked; got != i {
					t.Errorf("group %d: entry %d was acknowledged instead of %d", g, got, i)
				}
			}
		})
	}
	owners.Wait()
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if l, err = Open(o); err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for g := GroupID(1); g <= groups; g++ {
		wantEntries(t, l, g, entries(g, 1, rounds+1, 1, 200))
	}
}

// On a full disk, WriteQueued returns, and the writer finishes the batch when there is space.
func TestWriteQueuedOnAFullDisk(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	o := damageOptions(fs)
	o.Stepped = false
	l, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	time.Sleep(2 * spaceRetry) // The writer's first timer would wake it even if WriteQueued did not.
	fs.SetCapacity(16 << 10)
	var submitted, acked atomic.Uint64
	for submitted.Load() < 100 && (acked.Load() == submitted.Load() || !l.NoSpace()) {
		i := submitted.Add(1)
		l.Queue([]Update{{Group: 1, Entries: entries(1, i, i+1, 1, 900)}}, func(err error) {
			if err == nil {
				acked.Add(1)
			}
		})
		l.WriteQueued()
	}
	if !l.NoSpace() {
		t.Fatal("the disk is not full")
	}
	fs.SetCapacity(0)
	until(t, func() bool { return acked.Load() == submitted.Load() })
}
