package lsm_test

import (
	"errors"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
)

type delayedEngine struct {
	storage.Engine
	storage.Delayer
	t *testing.T
}

func openDelayed(t *testing.T, names ...string) (engines []delayedEngine) {
	s, err := lsm.OpenStore(vfs.NewMem(), "db", lsm.WithMemTable(128<<20))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mustClose(t, s) })
	for _, name := range names {
		e, err := s.Open(name, storage.Options{})
		if err != nil {
			t.Fatal(err)
		}
		engines = append(engines, delayedEngine{e, e.(storage.Delayer), t})
	}
	return engines
}

func (e delayedEngine) change(fn func(tx storage.Tx, seq uint64) error) {
	tx := e.Begin()
	err := fn(tx, tx.State().LastSeq+1)
	if err = errors.Join(err, tx.Commit(storage.Applied{Index: tx.Applied().Index + 1, Term: 1})); err != nil {
		e.t.Fatal(err)
	}
}

func (e delayedEngine) put(times, bytes int) {
	for range times {
		e.change(func(tx storage.Tx, seq uint64) error {
			return tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: "k", Data: make([]byte, bytes)})
		})
	}
}

func TestCheckpointWaitsUntilAFlushIsWorthItsCost(t *testing.T) {
	engines := openDelayed(t, "a", "b")
	a, b, now := engines[0], engines[1], time.Now()
	expect := func(what string, after time.Duration, waits bool) {
		t.Helper()
		now = now.Add(after)
		if age := a.CheckpointAge(now); (age > time.Minute) != waits {
			t.Fatalf("%s: the age is %s", what, age)
		}
		if waits {
			return
		}
		if err := errors.Join(a.Checkpoint(), b.Checkpoint()); err != nil {
			t.Fatal(err)
		}
	}
	a.put(10, 4<<10)
	expect("a few puts", 0, true)
	expect("a few puts, much later", time.Minute, true)
	b.put(4, 1<<20)
	expect("a burst", time.Second, true)
	expect("a burst that has ended", 10*time.Second, false)
	b.put(15_000, 1)
	expect("many small puts", 0, false)
	b.put(25, 1<<20)
	expect("many bytes", 0, false)
	b.change(func(tx storage.Tx, seq uint64) (err error) {
		for n := uint64(1); n <= 25 && err == nil; n++ {
			_, err = tx.Remove(seq - n)
		}
		return err
	})
	expect("the removal of many bytes", 0, false)
	a.put(1, 1)
	expect("a put after the flush", 0, true)
}

func TestEnginesAdoptEachOthersFlushes(t *testing.T) {
	engines := openDelayed(t, "a", "b")
	a, b := engines[0], engines[1]
	expect := func(e delayedEngine, want bool) {
		t.Helper()
		if advanced, err := e.AdoptFlushes(); advanced != want || err != nil {
			t.Fatal(advanced, err)
		}
	}
	a.put(10, 4<<10)
	b.put(1, 1)
	expect(a, false)
	if err := b.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	a.put(1, 100)
	expect(a, true)
	expect(a, false)
	expect(b, false)
	if dirty := a.Dirty(); dirty < 100 || dirty > 1000 || a.Durable().Index != 10 {
		t.Errorf("%d bytes are dirty after index %d", dirty, a.Durable().Index)
	}
}
