package filelog

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
)

// Exchange returns the right message from the tail, the recent records and the files, across discarded changes,
// compaction and dropped blocks. The cache stays within its limit and empties when it is no longer needed.
func TestRecentRecords(t *testing.T) {
	const keys = 2000
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := OpenStore(vfs.NewMem(), "file", WithBlockBytes(512<<10, 512<<10))
	check(err)
	engine, err := store.Open("e", storage.Options{})
	check(err)
	defer engine.Close()
	e, rng := engine.(*Engine), rand.New(rand.NewPCG(1, 1))
	message := func(seq uint64, key int) storage.Message {
		return storage.Message{Seq: seq, Time: int64(seq), Subject: fmt.Sprint("k.", key), Data: bytes.Repeat(fmt.Appendf(nil, "%08d", seq), 128)}
	}
	cached := 0
	for round := range 300 {
		tx := e.begin()
		tx.ExpectLoads()
		for range 50 {
			m := message(tx.State().LastSeq+1, rng.IntN(keys))
			st, ok := tx.Subject(m.Subject)
			if !ok {
				check(tx.Append(m))
				continue
			}
			if en, _ := tx.Get(st.Last); tx.block(en.Loc.Block).findRecent(en.Loc) != nil {
				cached++
			}
			old, err := tx.Exchange(m)
			check(err)
			if old.Seq != st.Last || old.Subject != m.Subject || !bytes.Equal(old.Data, message(st.Last, 0).Data) {
				t.Fatalf("Exchange returned revision %d of %s, want %d of %s", old.Seq, old.Subject, st.Last, m.Subject)
			}
		}
		if round%7 == 0 {
			tx.Discard()
		} else {
			check(tx.Commit(storage.Applied{Index: uint64(round + 1), Term: 1}))
		}
		switch round % 40 {
		case 10:
			check(e.Checkpoint())
		case 12:
			_, err := e.Compact()
			check(err)
		}
		held := int64(0)
		for _, b := range e.View().blocks {
			for _, x := range b.recent {
				held += int64(cap(x.buf))
			}
		}
		if held != e.recent.bytes || held > e.recent.limit {
			t.Fatalf("the cache holds %d bytes and counts %d; its limit is %d", held, e.recent.bytes, e.recent.limit)
		}
	}
	if cached < 1000 {
		t.Errorf("only %d messages came from the cache", cached)
	}
	check(e.Checkpoint())
	e.rest()
	if e.recent.bytes == 0 {
		t.Error("a short pause emptied the cache")
	}
	e.rest()
	if e.recent.bytes != 0 {
		t.Errorf("the cache of an idle engine holds %d bytes", e.recent.bytes)
	}
	e.recent.limit = 1 << 20
	tx := e.begin()
	check(tx.Append(message(tx.State().LastSeq+1, keys)))
	check(tx.Commit(storage.Applied{Index: 1000, Term: 1}))
	if e.recent.limit != 0 {
		t.Error("the cache is still on after a change without the hint")
	}
}

// A delta has the auxiliary records that changed, also if one was deleted and set again, and growth alone never makes
// a checkpoint rewrite the index file.
func TestAuxiliaryDeltas(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := OpenStore(vfs.NewMem(), "file", WithIndexDeltaBytes(1<<10))
	check(err)
	open := func() *Engine {
		e, err := store.Open("e", storage.Options{})
		check(err)
		return e.(*Engine)
	}
	e, value := open(), make([]byte, 1000)
	key := func(i int) string { return fmt.Sprintf("%s%04d", storage.AuxBulk, i) }
	checkpoint := func(change func(tx storage.Tx)) (indexFile uint32) {
		tx := e.Begin()
		change(tx)
		check(tx.Commit(storage.Applied{Index: e.Applied().Index + 1, Term: 1}))
		check(e.Checkpoint())
		return e.index.number
	}
	first := checkpoint(func(tx storage.Tx) { tx.SetAux("again", []byte("old")) })
	for i := range 50 {
		if checkpoint(func(tx storage.Tx) { tx.SetAux(key(i), value) }) != first {
			t.Fatalf("the index file was rewritten after %d new records", i)
		}
	}
	checkpoint(func(tx storage.Tx) {
		tx.DeleteAux("again")
		tx.SetAux("again", []byte("new"))
		tx.SetAux("brief", nil)
		tx.DeleteAux("brief")
		tx.DeleteAux(key(0))
	})
	check(e.Close())
	e = open()
	defer e.Close()
	again, _ := e.Aux("again")
	_, brief := e.Aux("brief")
	_, deleted := e.Aux(key(0))
	if _, kept := e.Aux(key(1)); string(again) != "new" || brief || deleted || !kept {
		t.Fatalf("after reopening: again %q, brief %v, deleted %v, kept %v", again, brief, deleted, kept)
	}
	for range 50 {
		checkpoint(func(tx storage.Tx) { tx.SetAux(key(1), value) })
	}
	if e.index.number == first {
		t.Error("overwritten records never made a checkpoint rewrite the index file")
	}
}
