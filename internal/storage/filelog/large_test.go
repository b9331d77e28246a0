package filelog_test

import (
	"bytes"
	"errors"
	"syscall"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/storagetest"
	"github.com/cleatkv/cleat/sim/simfs"
)

// The buffer of a large record is recycled once it is written. Values that were read from it stay intact, and a record
// that could not be written stays readable.
func TestLargeRecordsOutliveTheirBuffers(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	e := open(t, fs)
	value := func(seq uint64) []byte {
		return bytes.Repeat([]byte{byte(seq)}, []int{40 << 10, 100, 70 << 10, 40 << 10}[seq%4])
	}
	var read []storage.Message
	check := func(last uint64) {
		t.Helper()
		for seq := uint64(1); seq <= last; seq++ {
			m, err := e.Load(seq)
			if err != nil {
				t.Fatalf("message %d of %d: %v", seq, last, err)
			}
			read = append(read, m)
		}
	}
	const last = 20
	for seq := uint64(1); seq <= last; seq++ {
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind == "write" && seq > 8 && seq <= 14 {
				return syscall.ENOSPC
			}
			return nil
		})
		discarded := e.Begin()
		err := discarded.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: "s", Data: value(seq + 2)})
		discarded.Discard()
		tx := e.Begin()
		err = errors.Join(err, tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: "s", Data: value(seq)}))
		if err = errors.Join(err, tx.Commit(storage.Applied{Index: seq, Term: 1})); err != nil {
			t.Fatal(err)
		}
		check(seq)
	}
	if err := errors.Join(e.Checkpoint(), storagetest.Verify(e), e.Close()); err != nil {
		t.Fatal(err)
	}
	e = open(t, fs)
	defer e.Close()
	check(last)
	for _, m := range read {
		if !bytes.Equal(m.Data, value(m.Seq)) {
			t.Fatalf("the value of message %d changed after it was read", m.Seq)
		}
	}
}
