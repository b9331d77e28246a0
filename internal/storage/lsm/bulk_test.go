package lsm

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
)

// An engine that writes many bulk records has them in their own tables. Engines that write few cause no extra tables.
func TestBulkRecordsHaveOwnTables(t *testing.T) {
	s, err := OpenStore(vfs.NewMem(), "lsm", WithMemTable(1<<20), WithCache(4<<20))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	var engines []*Engine
	for i := range 5 {
		e, err := s.Open(fmt.Sprint("e", i), storage.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer e.Close()
		engines = append(engines, e.(*Engine))
	}
	heavy := engines[2]
	for _, e := range engines {
		tx, records := e.Begin(), 2
		if e == heavy {
			records = 50
		}
		tx.SetAux("config", nil)
		for i := range records {
			tx.SetAux(fmt.Sprint(storage.AuxBulk, i), make([]byte, 1000))
		}
		if err := errors.Join(tx.Append(storage.Message{Seq: 1, Time: 1, Subject: "s"}), tx.Commit(storage.Applied{Index: 1})); err != nil {
			t.Fatal(err)
		}
	}
	if err := heavy.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	levels, err := s.db.SSTables()
	if err != nil {
		t.Fatal(err)
	}
	own := 0
	for _, e := range engines {
		prefix := e.current.Load().text(kindAux, storage.AuxBulk)
		for _, level := range levels {
			for _, table := range level {
				if !bytes.HasPrefix(table.Smallest.UserKey, prefix) || !bytes.HasPrefix(table.Largest.UserKey, prefix) {
					continue
				}
				own++
				if e != heavy {
					t.Errorf("engine %s has its own table for two records", e.name)
				}
			}
		}
	}
	if own == 0 {
		t.Error("no table holds only bulk records")
	}
	for range bulkFlushes {
		s.db.bulk.flushed()
	}
	if _, end, _ := s.db.bulk.policy(nil); end != nil {
		t.Errorf("tables still end at %q after the engine has stopped writing", end)
	}
}
