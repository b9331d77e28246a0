package filelog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/effort"
)

// routes makes a checkpoint store the journal's changes in the pages, or in the index.
var routes = map[string]func(*tuning){
	"pages": func(*tuning) {},
	"index": func(t *tuning) { t.paging = func() bool { return false } },
}

func eachRoute(t *testing.T, fn func(*testing.T, func(*tuning))) {
	for name, tune := range routes {
		t.Run(name, func(t *testing.T) { fn(t, tune) })
	}
}

func TestDeferredCopiesMatchMemory(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { testDeferredCopies(t, seed) })
	}
}

func TestDeferredCopiesMatchMemoryLong(t *testing.T) {
	effort.Long(t)
	for seed := range uint64(150) {
		t.Run(fmt.Sprint("seed=", 100+seed), func(t *testing.T) { testDeferredCopies(t, 100+seed) })
	}
}

func testDeferredCopies(t *testing.T, seed uint64) {
	w := newWindowWorld(t, seed, func(t *tuning) { t.pendingBytesMax >>= seed % 3 * 2 }) // The smaller journals fill up.
	old := w.Freeze()
	var sweep storage.SweepStep
	for range 400 {
		w.change()
		switch n := w.r.IntN(100); {
		case n < 8: // Commits and readers come between the checkpoint's steps.
			w.onEncode = func() {
				if w.r.IntN(20) == 0 {
					w.change()
					w.sample(w.r, w.Engine, w.model)
				}
			}
			before := w.Applied().Index
			w.must(w.Checkpoint())
			w.onEncode = nil
			if w.Durable().Index < before {
				t.Fatalf("index %d is durable after a checkpoint at %d", w.Durable().Index, before)
			}
			w.expectAccounted()
		case n < 40:
			_, err := w.Compact()
			w.must(err)
		case n < 41:
			w.crash(storage.Options{Compress: w.r.IntN(3) == 0})
			old, sweep = w.Freeze(), nil
		case n < 42:
			var b bytes.Buffer
			_, err := w.WriteSnapshot(&b)
			w.must(err, w.InstallSnapshot(&b, nil))
			w.expect(w.Freeze())
		case n < 43:
			_, err := w.Reclaim(1 << 20)
			w.must(err)
		case n < 45: // Sweeps take their steps between the changes.
			if sweep == nil {
				sweep = w.BeginSweep(storage.SweepOptions{})
			}
			p, err := sweep(1 << 40)
			if _, pinned := errors.AsType[*storage.PinnedError](err); p.Done || pinned {
				sweep, err = nil, nil
			}
			w.must(err)
		case n < 48:
			w.expect(w.Freeze())
			old.Release()
			old = w.Freeze()
		default: // A view stays as it was, whatever newer ones have sorted.
			w.sample(w.r, old, w.states[old.Applied().Index])
		}
	}
	w.must(w.Checkpoint(), w.Verify())
	w.crash(storage.Options{})
	if w.deferred < 100 {
		t.Errorf("only %d copies were deferred", w.deferred)
	}
}

func TestDeferredCopiesSurviveCrashAtEveryWrite(t *testing.T) {
	eachRoute(t, func(t *testing.T, tune func(*tuning)) {
		w := newWindowWorld(t, 1, tune)
		w.changes(40)
		crashes := 0
		w.fs.SetHook(func(op simfs.Op) error {
			for outcome := simfs.Outcome(0); op.Writes() && outcome < 4; outcome++ {
				e := w.open(w.fs.CrashClone(outcome, uint64(op.Seq)), storage.Options{})
				if e.Applied().Index < w.Durable().Index {
					t.Fatalf("%v: the engine is back at %d, but %d was durable", op, e.Applied().Index, w.Durable().Index)
				}
				w.expect(e.Freeze())
				crashes++
			}
			return nil
		})
		for range 3 {
			w.changes(12)
			_, err := w.Compact()
			w.must(err, w.Checkpoint())
		}
		if crashes < 100 || w.deferred < 100 {
			t.Errorf("only %d crashes and %d deferred copies", crashes, w.deferred)
		}
	})
}

// A checkpoint that has failed at any read or write is completed by the next one, and the retries take no more space.
func TestDeferredCopiesSurviveErrorAtEveryCall(t *testing.T) {
	eachRoute(t, func(t *testing.T, tune func(*tuning)) {
		for failAt, hit := 1, true; hit; failAt++ {
			w := newWindowWorld(t, 2, tune)
			w.changes(10)
			w.coldJournal()
			calls := 0
			var failing simfs.Op
			w.fs.SetHook(func(op simfs.Op) error {
				if strings.Contains(op.Kind, "sync") || op.Kind == "rename" || op.Path == w.dir.root { // After these, an engine is not used again.
					return nil
				}
				calls++
				if calls == failAt {
					failing = op
				}
				if op.Kind == failing.Kind && op.Path == failing.Path && op.Offset == failing.Offset {
					return syscall.EMFILE
				}
				return nil
			})
			_ = w.Checkpoint() // It may also get around the error.
			hit = calls >= failAt
			_ = w.Checkpoint()
			used := w.usedBytes()
			for range 5 {
				_ = w.Checkpoint()
			}
			w.fs.SetHook(nil)
			if w.usedBytes() > used {
				t.Fatalf("%v: the retries took %d bytes", failing, w.usedBytes()-used)
			}
			w.expect(w.Freeze())
			w.changes(3)
			w.must(w.Checkpoint(), w.Verify())
			w.expectAccounted()
			w.crash(storage.Options{})
		}
	})
}

func TestDeferredCopiesOnFullDisk(t *testing.T) {
	failed := 0
	for free := int64(0); free <= 64<<10; free += 4 << 10 {
		w := newWindowWorld(t, 3, nil)
		w.changes(60)
		w.coldJournal()
		w.fs.SetCapacity(w.usedBytes() + free)
		pages, dirty := w.LiveDiskBytes(), w.Dirty()
		err := w.Checkpoint()
		if err != nil && (!errors.Is(err, syscall.ENOSPC) || free > dirty+16<<10) {
			t.Fatalf("%d bytes are free and %d dirty: %v", free, dirty, err)
		}
		if err != nil {
			failed++
		}
		if free < 16<<10 && w.LiveDiskBytes() != pages {
			t.Errorf("the checkpoint rewrote pages with only %d bytes free", free)
		}
		w.changes(30)
		w.expect(w.Freeze())
		w.fs.SetCapacity(0)
		w.must(w.Checkpoint(), w.Verify())
		w.crash(storage.Options{})
	}
	if failed == 0 {
		t.Error("the disk was never full")
	}
}

// sizeless is a file system that reports a size of 0, like ramfs.
type sizeless struct{ vfs.FS }

func (sizeless) GetDiskUsage(string) (vfs.DiskUsage, error) { return vfs.DiskUsage{}, nil }

func TestDeferredCopiesReachThePagesOnADiskOfUnknownSize(t *testing.T) {
	w := newWindowWorld(t, 3, nil)
	w.dir.fs = sizeless{w.dir.fs}
	w.coldJournal()
	w.must(w.Checkpoint())
	if pending := w.View().pending; pending != 0 {
		t.Errorf("%d bytes of copies stay in memory", pending)
	}
}

func TestFullJournalStopsGrowing(t *testing.T) {
	w := newWindowWorld(t, 4, func(t *tuning) { t.pendingBytesMax = 8 << 10 })
	w.changes(100)
	full := w.View().journal.bytes
	w.changes(300)
	if grown := w.View().journal.bytes; full < w.journalBytesMax() || grown > 2*w.journalBytesMax() {
		t.Errorf("the journal has %d bytes, and then %d; the limit is %d", full, grown, w.journalBytesMax())
	}
	w.expect(w.Freeze())
	w.must(w.Checkpoint())
	before := w.deferred
	w.changes(5)
	if w.deferred == before {
		t.Error("no copy was deferred after the checkpoint")
	}
	w.must(w.Checkpoint())
	w.crash(storage.Options{})
}

func TestCorruptDisplacedMessageIsReported(t *testing.T) {
	for name, read := range map[string]func(w *windowWorld, key string) error{
		"checkpoint": func(w *windowWorld, _ string) error { return w.Checkpoint() },
		"snapshot": func(w *windowWorld, _ string) error {
			_, err := w.WriteSnapshot(io.Discard)
			return err
		},
		"lookup": func(w *windowWorld, key string) error {
			if value, ok := w.Aux(key); ok {
				w.t.Errorf("read %q", value)
			}
			return w.Err()
		},
		"scan": func(w *windowWorld, key string) error {
			w.AuxFrom(storage.AuxBulk, key, func(key string, _ []byte) bool {
				w.t.Errorf("the scan went on to %q", key)
				return false
			})
			return w.Err()
		},
	} {
		for damage, spoil := range map[string]func(*simfs.FS, string, int64) error{
			"bit":    func(fs *simfs.FS, path string, at int64) error { return fs.FlipBit(path, at+40, 1) },
			"sector": func(fs *simfs.FS, path string, at int64) error { return fs.BreakSector(path, at/simfs.SectorSize) },
			"length": (*simfs.FS).TruncateFile,
		} {
			t.Run(name+"/"+damage, func(t *testing.T) {
				w := newWindowWorld(t, 5, nil)
				w.coldJournal()
				c, durable := w.View().journal.changes[10], w.Durable().Index
				w.must(spoil(w.fs, w.dir.blockPath(c.at.Block), int64(c.at.Offset)))
				for _, err := range []error{read(w, bulkKey(c.seq)), w.Err(), w.Checkpoint(), w.Begin().Commit(w.Applied())} {
					if _, ok := errors.AsType[*storage.CorruptError](err); !ok {
						t.Errorf("the error is %v", err)
					}
				}
				if w.Durable().Index != durable {
					t.Error("the log may be truncated, although the window is incomplete")
				}
			})
		}
	}
}

// A record is erased at each point of the checkpoint that copies it.
func TestErasedCopyDoesNotComeBack(t *testing.T) {
	eachRoute(t, func(t *testing.T, tune func(*tuning)) {
		for point := 0; point <= windowKeys; point += 15 {
			w := newWindowWorld(t, 6, tune)
			w.coldJournal()
			erase := func() {
				x := w.begin(true)
				x.set(bulkKey(20), []byte("erased"))
				x.delete(bulkKey(40))
				x.commit()
			}
			if point == 0 {
				erase()
			}
			calls := 0
			w.onEncode = func() {
				calls++
				if calls == point {
					erase()
				}
				w.expect(w.Freeze())
			}
			w.must(w.Checkpoint())
			w.onEncode = nil
			if n := w.filesWith("value-20-") + w.filesWith("value-40-"); point == 0 && n > 2 {
				t.Errorf("the erased values were copied: the files have them %d times", n)
			}
			for range 2 * lapCalls {
				_, err := w.Compact()
				w.must(err, w.Checkpoint())
			}
			w.crash(storage.Options{})
			if _, ok := w.Aux(bulkKey(40)); ok {
				t.Fatal("the deleted record is back")
			}
		}
	})
}

func TestCompactionDoesNotUndoDeferredErasure(t *testing.T) {
	w := newWindowWorld(t, 9, nil)
	w.coldJournal()
	w.must(w.Checkpoint())
	x := w.begin(true)
	x.put("k.0", nil, nil)
	x.delete(bulkKey(20))
	x.set(bulkKey(20), []byte("erased"))
	x.delete(bulkKey(40))
	x.commit()
	b := w.pager.active[valueBlock]
	w.pager.active[valueBlock] = nil
	_, err := w.vacate(&compaction{b: b, size: b.size, at: blockHeaderBytes, read: make([]byte, b.size)})
	w.must(err)
	w.expect(w.Freeze())
	w.must(w.Checkpoint())
	w.crash(storage.Options{})
}

// A compressed record may be as long as a plain one with a header, and the setting can change with a restart.
func TestDisplaceDefersOnlyMessagesOfKnownSize(t *testing.T) {
	w := newWindowWorld(t, 7, nil)
	for i, step := range []struct {
		restart, compress bool
		deferred          int
	}{{true, true, 0}, {false, true, 1}, {true, false, 1}, {false, false, 3}, {true, false, 2}} {
		if step.restart {
			w.crash(storage.Options{Compress: step.compress})
		}
		x := w.begin(true)
		w.deferred = 0
		x.put("short", nil, []byte("v"))
		x.put("header", []byte("h"), []byte("v"))
		x.put("compressible", nil, make([]byte, 200))
		x.commit()
		w.must(w.Checkpoint())
		if w.deferred != step.deferred {
			t.Errorf("step %d: %d copies were deferred, want %d", i, w.deferred, step.deferred)
		}
	}
	w.crash(storage.Options{})
}

func TestReadersDuringCheckpointsSeeTheWindow(t *testing.T) {
	w := newWindowWorld(t, 8, nil)
	var states sync.RWMutex // guards w.states
	var stop atomic.Bool
	var rounds atomic.Int64
	var others sync.WaitGroup
	defer others.Wait()
	defer stop.Store(true)
	others.Go(func() {
		for ; !stop.Load(); rounds.Add(1) {
			_, err := w.Compact()
			if err = errors.Join(err, w.Checkpoint()); err != nil {
				t.Error(err)
			}
		}
	})
	for seed := range uint64(2) {
		others.Go(func() {
			for r := rand.New(rand.NewPCG(seed, 3)); !stop.Load(); {
				f := w.Freeze()
				states.RLock()
				want := w.states[f.Applied().Index]
				states.RUnlock()
				for range 5 {
					w.sample(r, f, want)
				}
				f.Release()
			}
		})
	}
	for i := 0; i < 50 || rounds.Load() < 40 && i < 1000; i++ {
		states.Lock()
		w.changes(10)
		states.Unlock()
	}
	stop.Store(true)
	others.Wait()
	w.must(w.Checkpoint())
	w.crash(storage.Options{})
}
