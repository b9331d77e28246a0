package storagetest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

// bulkMessages of bulkBytes each make a snapshot that every engine writes and stages in several steps.
const (
	bulkMessages = 48
	bulkBytes    = 64 << 10
)

// appendBulk adds incompressible messages, and as many auxiliary records.
func appendBulk(t *testing.T, e storage.Engine) {
	t.Helper()
	rng := rand.NewChaCha8([32]byte{byte(e.Applied().Index)})
	for i := range bulkMessages {
		tx, data := e.Begin(), make([]byte, bulkBytes)
		_, _ = rng.Read(data)
		last := tx.State()
		tx.SetAux(fmt.Sprintf("bulk/%03d", i), data)
		err := tx.Append(storage.Message{Seq: last.LastSeq + 1, Time: last.LastTime + 1, Subject: "bulk", Data: data})
		if err = errors.Join(err, tx.Commit(storage.Applied{Index: tx.Applied().Index + 1, Term: 1})); err != nil {
			t.Fatal(err)
		}
	}
}

// reclaim frees all the space that the engine can free.
func reclaim(t *testing.T, e storage.Engine) {
	t.Helper()
	err := e.Checkpoint()
	for more := true; more && err == nil; {
		more, err = e.Compact()
	}
	if s, ok := e.(storage.Squeezer); ok {
		err = errors.Join(err, s.Squeeze(true))
	}
	if err = errors.Join(err, e.Checkpoint()); err != nil {
		t.Fatal(err)
	}
}

func digestNow(t *testing.T, e storage.Engine) [32]byte {
	t.Helper()
	f := e.Freeze()
	defer f.Release()
	d, err := storage.DigestOf(f, func() error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	return d.Sum
}

// slowWriter runs meanwhile during its first write.
type slowWriter struct {
	buf       bytes.Buffer
	pinned    func() int64
	meanwhile func()
}

func (w *slowWriter) WatchPinned(pinned func() int64) { w.pinned = pinned }

func (w *slowWriter) Write(p []byte) (int, error) {
	if f := w.meanwhile; f != nil {
		w.meanwhile = nil
		f()
	}
	return w.buf.Write(p)
}

// testSnapshotToSlowWriter removes and erases all messages while a snapshot is blocked. Maintenance must not wait for it,
// the engine must report the space that it holds, and the snapshot must still have the earlier state.
func testSnapshotToSlowWriter(t *testing.T, s *site) {
	from, to := s.open("from"), s.open("to")
	defer from.Close()
	defer to.Close()
	appendBulk(t, from)
	reclaim(t, from)
	want := digestNow(t, from)
	remove := func(first, last uint64, how func(storage.Tx, uint64) (bool, error)) {
		tx := from.Begin()
		for seq := first; seq <= last; seq++ {
			if _, err := how(tx, seq); err != nil {
				t.Fatal(err)
			}
		}
		if err := tx.Commit(storage.Applied{Index: tx.Applied().Index + 1, Term: 1}); err != nil {
			t.Fatal(err)
		}
		reclaim(t, from)
	}
	w := new(slowWriter)
	w.meanwhile = func() {
		if n := w.pinned(); n != 0 {
			t.Errorf("%d bytes are pinned before anything was removed", n)
		}
		remove(bulkMessages-2, bulkMessages-1, storage.Tx.Erase)
		appendBulk(t, from)
		remove(1, 2*bulkMessages-1, storage.Tx.Remove)
		if n := w.pinned(); n < bulkMessages*bulkBytes/2 {
			t.Errorf("only %d bytes are reported as pinned", n)
		}
	}
	if _, err := from.WriteSnapshot(w); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(from.Err(), to.InstallSnapshot(&w.buf, nil)); err != nil {
		t.Fatal(err)
	}
	if digestNow(t, to) != want {
		t.Error("the snapshot does not have the state at its start")
	}
}

// hook is an empty reader that calls a function, for use in an io.MultiReader.
type hook func()

func (h hook) Read([]byte) (int, error) {
	h()
	return 0, io.EOF
}

// testStaging uses an engine while it stages a snapshot. Only Install changes its state.
func testStaging(t *testing.T, s *site) {
	from := s.open("from")
	defer from.Close()
	appendBulk(t, from)
	var snapshot bytes.Buffer
	if _, err := from.WriteSnapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	halfway := func(f func()) io.Reader {
		b := snapshot.Bytes()
		return io.MultiReader(bytes.NewReader(b[:len(b)/2]), hook(f), bytes.NewReader(b[len(b)/2:]))
	}
	to, w := filled(t, s, "to", 31, 20)
	reopen := func() {
		if s.kind.Volatile {
			return
		}
		if err := to.Close(); err != nil {
			t.Fatal(err)
		}
		to = s.open("to")
	}
	stage := func() storage.Staged {
		staged, err := to.StageSnapshot(halfway(func() {
			if err := w.change(to); err != nil {
				t.Fatal(err)
			}
			reclaim(t, to)
		}))
		if err != nil {
			t.Fatal(err)
		}
		return staged
	}

	stage().Discard()
	abandoned := stage()
	reopen()
	abandoned.Discard()
	if d := difference(w.model, to, w.rng, true); d != "" {
		t.Fatal("without Install: " + d)
	}

	staged := stage()
	if err := staged.Install(nil); err != nil {
		t.Fatal(err)
	}
	staged.Discard()
	reopen()
	if digestNow(t, to) != digestNow(t, from) {
		t.Error("the installed state differs from the sender's")
	}

	// The stream is deleted during a transfer.
	_, err := to.StageSnapshot(halfway(func() {
		if err := errors.Join(to.Close(), s.store.Drop("to")); err != nil {
			t.Fatal(err)
		}
	}))
	if names, _ := s.store.Names(); len(names) != 1 || err == nil && !s.kind.Volatile {
		t.Errorf("after the engine was dropped: engines %v, error %v", names, err)
	}
}
