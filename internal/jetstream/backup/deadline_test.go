package backup

import (
	"bytes"
	"errors"
	"io"
	"reflect"
	"testing"

	"github.com/klauspost/compress/s2"

	"github.com/cleatkv/cleat/internal/storage"
)

func TestDeadlinesAreInvisibleToOtherReaders(t *testing.T) {
	var with, without []*storage.Message
	const derived = 7
	for i := range 4000 { // Several s2 blocks.
		m := storage.Message{Seq: uint64(i + 1), Subject: "k", Data: make([]byte, 1000)}
		without = append(without, new(m))
		stored := []int64{0, storage.NeverExpires, derived, 1 << 60}[i%4]
		m.Expires = RecordDeadline(stored, derived)
		if got := Deadline(m.Expires, derived); got != stored {
			t.Fatalf("deadline %d became %d", stored, got)
		}
		with = append(with, &m)
	}
	var got collected
	if err := Read(bytes.NewReader(archive(t, with...)), "S", &got); err != nil || !reflect.DeepEqual(got.messages, with) {
		t.Errorf("the messages differ: %v", err)
	}
	a, errA := io.ReadAll(s2.NewReader(bytes.NewReader(archive(t, with...))))
	b, errB := io.ReadAll(s2.NewReader(bytes.NewReader(archive(t, without...))))
	if errA != nil || errB != nil || !bytes.Equal(a, b) {
		t.Errorf("the uncompressed archives differ: %v, %v", errA, errB)
	}
}

func TestCorruptDeadlineIsRefused(t *testing.T) {
	intact := archive(t, &storage.Message{Seq: 1, Subject: "k", Expires: 5})
	start := bytes.IndexByte(intact, deadlineBlock) + 4
	for i := range deadlineBlockLen {
		altered := bytes.Clone(intact)
		altered[start+i] ^= 1
		if err := Read(bytes.NewReader(altered), "S", new(collected)); !errors.Is(err, ErrArchive) {
			t.Errorf("byte %d: %v", i, err)
		}
	}
}
