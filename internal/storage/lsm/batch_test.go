package lsm

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/storage"
)

// engineWith returns an engine that holds the messages, with sequences from 1 and times from 101.
func engineWith(t *testing.T, msgs ...storage.Message) *Engine {
	t.Helper()
	s, err := OpenStore(vfs.NewMem(), "db")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	e, err := s.load("e")
	if err != nil {
		t.Fatal(err)
	}
	change(t, e, func(tx storage.Tx) (err error) {
		for i, m := range msgs {
			m.Seq, m.Time = uint64(i+1), int64(i+101)
			err = errors.Join(err, tx.Append(m))
		}
		return err
	})
	return e
}

func change(t *testing.T, e *Engine, fn func(storage.Tx) error) {
	t.Helper()
	tx := e.Begin()
	if err := errors.Join(fn(tx), tx.Commit(storage.Applied{Index: e.Applied().Index + 1, Term: 1})); err != nil {
		t.Fatal(err)
	}
}

func wantKeys(t *testing.T, e *Engine, want ...string) {
	t.Helper()
	var got []string
	e.ListKeys(">", "", func(subject string, seq uint64, plainTime int64) bool {
		got = append(got, fmt.Sprint(subject, " ", seq, " ", plainTime))
		return true
	})
	if !slices.Equal(got, want) || e.Err() != nil {
		t.Errorf("got %q, want %q, error %v", got, want, e.Err())
	}
}

func TestListKeysFollowsTheNewestMessage(t *testing.T) {
	a, b := storage.Message{Subject: "a"}, storage.Message{Subject: "b"}
	e := engineWith(t, a, a, a, b, storage.Message{Subject: "b", Header: []byte("NATS/1.0\r\n\r\n")})
	wantKeys(t, e, "a 3 103", "b 5 0")
	remove := func(seq uint64) {
		change(t, e, func(tx storage.Tx) error { _, err := tx.Remove(seq); return err })
	}
	remove(1)
	wantKeys(t, e, "a 3 103", "b 5 0")
	remove(3)
	wantKeys(t, e, "a 2 0", "b 5 0")
}

// Older releases read the first three fields of a subject's record, and write only those.
func TestSubjectRecordOfOlderReleases(t *testing.T) {
	e := engineWith(t, storage.Message{Subject: "a"}, storage.Message{Subject: "a"})
	g, v := e.read()
	key := g.text(kindSubject, "a")
	d := fields.Reader{B: v.get(key)}
	if first, last, msgs := d.Uvarint(), d.Uvarint(), d.Uvarint(); first != 1 || last != 2 || msgs != 2 {
		t.Errorf("an older release reads first %d, last %d, %d messages", first, last, msgs)
	}
	if err := errors.Join(e.end(g, v), e.db.Set(key, []byte{1, 2, 2}, pebble.NoSync)); err != nil {
		t.Fatal(err)
	}
	wantKeys(t, e, "a 2 0")
	change(t, e, func(tx storage.Tx) error { return tx.Append(storage.Message{Seq: 3, Time: 103, Subject: "a"}) })
	wantKeys(t, e, "a 3 103")
}

func TestHeadersOnlyOmitsTheData(t *testing.T) {
	const header = "NATS/1.0\r\nA: b\r\n\r\n"
	e := engineWith(t, storage.Message{Subject: "a", Header: []byte(header), Data: []byte("value")})
	f := e.Freeze()
	defer f.Release()
	f.(storage.HeaderReader).HeadersOnly()
	var got []storage.Message
	keep := func(m *storage.Message) bool {
		got = append(got, *m)
		return true
	}
	err := errors.Join(f.Scan(nil, 0, 1, keep), f.(storage.BatchLoader).LoadBatch([]uint64{1}, keep), e.Scan(nil, 0, 1, keep))
	if err != nil || len(got) != 3 {
		t.Fatal(got, err)
	}
	for _, m := range got[:2] {
		if string(m.Header) != header || m.Data != nil || m.Omitted != len("value") {
			t.Errorf("the frozen state returns %+v", m)
		}
	}
	if string(got[2].Data) != "value" {
		t.Errorf("the engine returns %+v", got[2])
	}
}

func TestLoadBatchReportsCorruption(t *testing.T) {
	e := engineWith(t, storage.Message{Subject: "a"})
	if err := e.db.Set(e.current.Load().seq(kindMessage, 1), []byte("short"), pebble.NoSync); err != nil {
		t.Fatal(err)
	}
	err := e.LoadBatch([]uint64{1}, func(m *storage.Message) bool {
		t.Errorf("got %+v", m)
		return true
	})
	if corrupt := new(storage.CorruptError); !errors.As(err, &corrupt) || e.Err() == nil {
		t.Errorf("LoadBatch returns %v, and Err %v", err, e.Err())
	}
}
