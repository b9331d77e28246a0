package lsm_test

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
)

// A reader keeps each table that a sweep replaces, so a sweep that cannot finish beside it would only take disk space.
func TestSweepContinuesBesideAReaderOnlyIfTheRestFits(t *testing.T) {
	const size = 1 << 20
	engines := openDelayed(t, "swept", "other")
	swept, other := engines[0], engines[1]
	compact := func(e delayedEngine) {
		err := e.Checkpoint()
		if _, failed := lsm.CompactAll(e.Engine); err != nil || failed != nil {
			t.Fatal(err, failed)
		}
	}
	swept.change(func(tx storage.Tx, seq uint64) error {
		data := make([]byte, size)
		rand.NewChaCha8([32]byte{}).Read(data)
		return tx.Append(storage.Message{Seq: seq, Time: 1, Subject: "k", Data: data})
	})
	compact(swept)
	other.put(1, 1)
	compact(other)

	step := swept.Engine.(storage.Sweeper).BeginSweep(storage.SweepOptions{})
	reader := other.Freeze()
	defer reader.Release()
	err := reader.Walk(func(*storage.Message) error {
		other.put(1, 1)
		compact(other) // The walk now keeps a replaced table.
		p, err := step(size / 4)
		if _, waits := errors.AsType[*storage.PinnedError](err); !waits {
			t.Errorf("without room for the rest, the step returned %+v, %v", p, err)
		}
		_, err = step(2 * size)
		return err
	}, func(string, []byte) error { return nil })
	if err != nil {
		t.Errorf("with room for the rest: %v", err)
	}
}
