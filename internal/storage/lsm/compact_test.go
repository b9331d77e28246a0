package lsm_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/wait"
)

const stalledMessages, stalledMessageBytes = 64, 32 << 10

// stalledEngine is an engine on a disk that has room for small flushes, but not for the compaction that Pebble keeps retrying.
type stalledEngine struct {
	storage.Engine
	t    *testing.T
	fs   *simfs.FS
	last uint64
}

func newStalledEngine(t *testing.T) stalledEngine {
	t.Helper()
	e := newFilledEngine(t, stalledMessages)
	// Freeing the disk ends a call that would block forever.
	rescue := time.AfterFunc(time.Minute, func() {
		t.Error("still blocked after a minute")
		e.fs.SetCapacity(1 << 30)
	})
	t.Cleanup(func() { rescue.Stop() })
	e.remove(func(seq uint64) bool { return seq == 1 })
	e.remove(func(seq uint64) bool { return seq == 2 })
	return e
}

// newFilledEngine leaves about 1 MiB of the disk free.
func newFilledEngine(t *testing.T, messages uint64) stalledEngine {
	t.Helper()
	e := stalledEngine{t: t, fs: simfs.New(1, simfs.Strict), last: messages}
	s, err := lsm.OpenStore(e.fs, "db", lsm.WithReport(func(string) {}))
	e.must(err)
	e.Engine, err = s.Open("a", storage.Options{})
	e.must(err)
	t.Cleanup(func() { e.must(e.Close(), s.Close()) })

	random := rand.NewChaCha8([32]byte{})
	for seq := uint64(1); seq <= messages; seq++ {
		data := make([]byte, stalledMessageBytes)
		_, _ = random.Read(data)
		tx := e.Begin()
		e.must(tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: fmt.Sprint("k", seq), Data: data}))
		e.commit(tx)
	}
	e.must(e.Checkpoint())
	_, err = lsm.CompactAll(e.Engine) // A new level may appear meanwhile, so the second call completes the move.
	e.must(err)
	size, err := lsm.CompactAll(e.Engine)
	e.must(err)
	time.Sleep(time.Second) // Pebble deletes the replaced tables in the background.
	e.fs.SetCapacity(size + 1<<20)
	return e
}

func (e stalledEngine) must(errs ...error) {
	e.t.Helper()
	if err := errors.Join(errs...); err != nil {
		e.t.Fatal(err)
	}
}

func (e stalledEngine) commit(tx storage.Tx) {
	e.t.Helper()
	e.must(tx.Commit(storage.Applied{Index: tx.Applied().Index + 1, Term: 1}))
}

func (e stalledEngine) remove(matches func(seq uint64) bool) {
	e.t.Helper()
	tx := e.Begin()
	for seq := uint64(1); seq <= e.last; seq++ {
		if matches(seq) {
			_, err := tx.Remove(seq)
			e.must(err)
		}
	}
	e.commit(tx)
	e.must(e.Checkpoint())
	time.Sleep(2 * time.Second) // Pebble compacts, and loads the statistics of tables, in the background.
}

// Squeeze must return, because its caller runs the checkpoint that lets later removals free the disk.
func TestSqueezeReturnsWhileCompactionsFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newStalledEngine(t)
		squeezer := e.Engine.(storage.Squeezer)
		if err := squeezer.Squeeze(true); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("Squeeze returned %v, want ENOSPC", err)
		}
		e.remove(func(seq uint64) bool { return seq < stalledMessages })
		e.must(squeezer.Squeeze(true))
		if size := lsm.TableBytes(e.Engine); size > 2*stalledMessageBytes {
			t.Errorf("the tables of one message take %d bytes", size)
		}
	})
}

// After a partial purge, the surviving values are too large to rewrite. Squeeze must move on to the later tombstones.
// This needs the real clock, by which Pebble suspends automatic compactions of a range that has failed.
func TestSqueezeTriesOtherTablesWhileCompactionsFail(t *testing.T) {
	t.Parallel()
	e := newFilledEngine(t, 600) // enough for two levels below L0
	squeezer := e.Engine.(storage.Squeezer)
	e.remove(func(seq uint64) bool { return seq%4 != 0 })
	wait.For(t, "a failed compaction", wait.Holds(func() bool { return errors.Is(squeezer.Squeeze(true), syscall.ENOSPC) }))
	e.remove(func(uint64) bool { return true })
	wait.For(t, "free space", wait.Holds(func() bool {
		return squeezer.Squeeze(true) == nil && lsm.TableBytes(e.Engine) < stalledMessageBytes
	}))
}

func TestOutputIsFreedWhileCompactionsFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newStalledEngine(t)
		synctest.Wait()
		if usage, err := e.fs.GetDiskUsage("db"); err != nil || usage.AvailBytes < 900<<10 {
			t.Errorf("%d bytes are free between two attempts, want about 1 MiB; error: %v", usage.AvailBytes, err)
		}
	})
}

// A secure delete leaves its bytes to a sweep, so that the sweeps' budget covers it.
func TestErasureStartsNoCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newStalledEngine(t)
		tx := e.Begin()
		_, err := tx.Erase(3)
		e.must(err)
		e.commit(tx)
		e.must(e.Checkpoint()) // A compaction would fail.
	})
}
