package lsm

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

// overwriteKey appends a message and then removes the one that it replaces, as a stream does.
func overwriteKey(tx storage.Tx, key, size int, expires int64) error {
	subject := fmt.Sprintf("k.%05d", key)
	prior, exists := tx.Subject(subject)
	seq := tx.State().LastSeq + 1
	err := tx.Append(storage.Message{Seq: seq, Time: int64(seq), Expires: expires, Subject: subject, Data: make([]byte, size)})
	if exists && err == nil {
		_, err = tx.Remove(prior.First)
	}
	return err
}

func TestOverwriteReadsNoMessageAndWritesItsSubjectOnce(t *testing.T) {
	e := openForRuns(t)
	commit(t, e, func(tx storage.Tx) error {
		return errors.Join(overwriteKey(tx, 0, 100, 0), overwriteKey(tx, 1, 100, 0))
	})
	if err := e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	change := e.Begin().(*tx)
	defer change.Discard()
	change.Subject("k.00001")
	before := e.db.cache.Metrics()
	if err := overwriteKey(change, 1, 10, 0); err != nil {
		t.Fatal(err)
	}
	if after := e.db.cache.Metrics(); after.Hits+after.Misses != before.Hits+before.Misses {
		t.Error("the overwrite read a table")
	}
	change.writeSubject()
	if n := change.batch.Count(); n != 3 {
		t.Errorf("the overwrite wrote %d records, want a message, a tombstone and a subject", n)
	}
}

func TestCachedSizesStayRight(t *testing.T) {
	for _, pages := range []int64{1, 3, 100} {
		first := openForRuns(t)
		first.db.sizes = newSizeCache(pages * sizePageBytes)
		second, err := (&Store{db: first.db}).load("second")
		if err != nil {
			t.Fatal(err)
		}
		r := rand.New(rand.NewPCG(1, uint64(pages)))
		for range 300 {
			e := []*Engine{first, second}[r.IntN(2)]
			change := e.Begin()
			for range r.IntN(20) {
				expires := []int64{0, 0, storage.NeverExpires, 1 + r.Int64N(1000)}[r.IntN(4)]
				err = errors.Join(err, overwriteKey(change, r.IntN(200), r.IntN(100), expires))
			}
			if seq, _, ok := change.NextExpiry(); ok {
				_, missing := change.Load(seq)
				err = errors.Join(err, missing)
			}
			if r.IntN(4) > 0 { // Otherwise the next change repeats the sequences.
				err = errors.Join(err, change.Commit(storage.Applied{Index: change.Applied().Index + 1, Term: 1}))
			}
			change.Discard()
		}
		if err := errors.Join(err, first.Verify(), second.Verify()); err != nil {
			t.Errorf("with %d pages: %v", pages, err)
		}
	}
}
