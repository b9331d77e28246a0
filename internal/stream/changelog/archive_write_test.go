package changelog

import (
	"errors"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
)

// An operator lowers a window's size to free disk space, and a database frees it only after a flush.
func TestShrunkWindowDoesNotWaitForALateCheckpoint(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := lsm.OpenStore(vfs.NewMem(), "db")
	must(err)
	e, err := store.Open("bucket", storage.Options{})
	must(err)
	defer func() { must(errors.Join(e.Close(), store.Close())) }()

	window := new(Window)
	change := func(bytesMax uint64, fn func(*Writer)) {
		tx := e.Begin()
		w := NewWriter(tx, window)
		fn(w)
		window, err = w.Finish(0, bytesMax)
		must(errors.Join(err, tx.Commit(storage.Applied{Index: tx.Applied().Index + 1, Term: 1})))
	}
	waits := func() bool {
		now := time.Now()
		e.(storage.Delayer).CheckpointAge(now)
		return e.(storage.Delayer).CheckpointAge(now.Add(10*time.Second)) > time.Minute
	}
	const valueBytes = 256 << 10
	change(1<<30, func(w *Writer) {
		w.Configure(true, true, 1)
		for seq := uint64(1); seq <= 16; seq++ {
			w.Add(&Record{Message: storage.Message{Seq: seq, Subject: "k", Data: make([]byte, valueBytes)}, After: seq + 1, Removed: 2}, true)
		}
	})
	must(e.Checkpoint())
	change(15*valueBytes, func(*Writer) {})
	if !waits() {
		t.Error("a small trim causes a flush")
	}
	change(valueBytes, func(*Writer) {})
	if waits() {
		t.Errorf("the window has shrunk to %d bytes, but the flush waits", window.Bytes)
	}
}
