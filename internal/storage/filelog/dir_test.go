package filelog

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
)

// A rebuilt replica reuses its directory and its file numbers, while a reader may still hold a block of the old engine.
func TestLateReaderSparesSuccessorsBlock(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := OpenStore(vfs.NewMem(), "store")
	must(err)
	create := func() *Engine {
		e, err := store.Open("e", storage.Options{})
		must(err)
		tx := e.Begin()
		must(tx.Append(storage.Message{Seq: 1, Time: 1, Subject: "a"}))
		must(tx.Commit(storage.Applied{Index: 1}))
		must(e.Checkpoint())
		return e.(*Engine)
	}
	old := create()
	b := old.View().blocks[0]
	b.retain()
	old.drop([]*block{b})
	must(old.Close())
	must(store.Drop("e"))
	e := create()
	defer e.Close()
	b.release()
	_, err = store.fs.Stat(e.View().blocks[0].path())
	must(err)
}
