package lsm

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

func openForRuns(t *testing.T) *Engine {
	t.Helper()
	s, err := OpenStore(vfs.NewMem(), "lsm")
	if err != nil {
		t.Fatal(err)
	}
	e, err := s.Open("e", storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(e.Close(), s.Close()); err != nil { // Pebble reports an iterator that is still open.
			t.Error(err)
		}
	})
	return e.(*Engine)
}

// replaceKey removes the message of key i, if it has one, and stores a new one if put is set. It returns what it has read.
func replaceKey(tx storage.Tx, i int, put bool) (old storage.Message, err error) {
	subject := fmt.Sprintf("k.%05d", i)
	if s, ok := tx.Subject(subject); ok {
		old, err = tx.Load(s.Last)
		_, failed := tx.Remove(s.Last)
		err = errors.Join(err, failed)
	}
	if seq := tx.State().LastSeq + 1; put && err == nil {
		err = tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: subject, Data: fmt.Appendf(nil, "%0100d", seq)})
	}
	return old, err
}

func TestLookupsInKeyOrderShareBlocks(t *testing.T) {
	const keys = 2000
	e := openForRuns(t)
	replaceAll := func(tx storage.Tx) (err error) {
		for i := 0; i < keys && err == nil; i++ {
			_, err = replaceKey(tx, i, true)
		}
		return err
	}
	commit(t, e, replaceAll)
	if err := e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	if _, err := CompactAll(e); err != nil {
		t.Fatal(err)
	}
	before := e.db.Metrics().BlockCache
	commit(t, e, replaceAll)
	after := e.db.Metrics().BlockCache
	// The filter is read for every lookup. A get also reads the index and the data.
	if n := after.Hits + after.Misses - before.Hits - before.Misses; n > 3*keys {
		t.Errorf("%d keys read %d blocks", keys, n)
	}
}

// Runs must see the change's own writes, and those of all levels, also when they go back over the same keys.
func TestRunsAgreeWithTheMemoryEngine(t *testing.T) {
	const keys = 300
	e, model, rng := openForRuns(t), memory.New(), rand.New(rand.NewPCG(1, 2))
	inRuns := 0
	for round := range uint64(120) {
		got, want := e.Begin(), model.Begin()
		for range 1 + rng.IntN(4) {
			for i, n := rng.IntN(2)*rng.IntN(keys), rng.IntN(keys); n > 0 && i < keys; i, n = i+1+rng.IntN(8)/7, n-1 {
				put := rng.IntN(10) > 0
				a, errA := replaceKey(got, i, put)
				b, errB := replaceKey(want, i, put)
				if errA != nil || errB != nil || !reflect.DeepEqual(a, b) || got.State() != want.State() {
					t.Fatalf("round %d, key %d: read %+v (%v) at %+v, want %+v (%v) at %+v", round, i, a, errA, got.State(), b, errB, want.State())
				}
				if w := got.(*tx); w.subjectRun.active() && w.messageRun.active() {
					inRuns++
				}
			}
		}
		var err error
		if at := (storage.Applied{Index: round + 1}); rng.IntN(8) > 0 {
			err = errors.Join(got.Commit(at), want.Commit(at))
		} else {
			got.Discard()
			want.Discard()
		}
		if rng.IntN(4) == 0 {
			err = errors.Join(err, e.Checkpoint())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if inRuns < 1000 {
		t.Errorf("only %d lookups were in runs", inRuns)
	}
}
