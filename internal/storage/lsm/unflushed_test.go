package lsm_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/wait"
)

func TestUnflushedOmitsWhatFullMemtablesHaveWritten(t *testing.T) {
	const records, recordBytes, memTableBytes = 64, 256 << 10, 4 << 20
	s := mustOpen(t, simfs.New(1, simfs.Strict))
	defer mustClose(t, s)
	e, err := s.Open("a", storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	for i := range uint64(records) {
		tx := e.Begin()
		m := storage.Message{Seq: i + 1, Time: int64(i + 1), Subject: fmt.Sprint("k", i), Data: make([]byte, recordBytes)}
		if err := errors.Join(tx.Append(m), tx.Commit(storage.Applied{Index: i + 1, Term: 1})); err != nil {
			t.Fatal(err)
		}
	}
	unflushed := e.(storage.Flusher).Unflushed
	wait.Within(t, time.Minute, "the flush of full memtables", wait.Holds(func() bool { return unflushed() <= 2*memTableBytes }))
	got := unflushed()
	if inMemory := int64(records-e.Durable().Index) * recordBytes; got < inMemory || e.Dirty() < records*recordBytes {
		t.Errorf("%d bytes are unflushed and %d dirty, with %d in memory", got, e.Dirty(), inMemory)
	}
}
