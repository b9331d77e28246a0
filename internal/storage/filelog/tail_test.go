package filelog

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
)

func TestTailsShareTheirMemory(t *testing.T) {
	const others = 1023
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := OpenStore(vfs.NewMem(), "file")
	check(err)
	write := func(e *Engine, messages int) (tailBytes int) {
		for range messages {
			tx := e.begin()
			seq := tx.State().LastSeq + 1
			check(tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: "k", Data: make([]byte, 3000)}))
			check(tx.Commit(storage.Applied{Index: seq, Term: 1}))
		}
		for _, s := range e.View().tail {
			tailBytes += len(s.buf)
		}
		return tailBytes
	}
	var all []*Engine
	for i := range others + 1 {
		e, err := store.Open(fmt.Sprint("e", i), storage.Options{})
		check(err)
		defer e.Close()
		all = append(all, e.(*Engine))
		write(all[i], 1)
	}
	if n := write(all[0], 1000); n > 2*flushBytes {
		t.Errorf("one of %d busy engines keeps %d bytes", len(all), n)
	}
	for i, e := range all[1:] {
		if i%2 == 0 {
			check(e.Close())
		} else {
			check(e.Checkpoint())
			_, err := e.Compact() // It releases the tail of an idle engine.
			check(err)
		}
	}
	if n := write(all[0], 1000); n < tailBytes/2 || store.tails.Load() != 1 {
		t.Errorf("the only busy engine keeps %d bytes, and %d engines have a share", n, store.tails.Load())
	}
}
