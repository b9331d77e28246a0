package stream

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
)

// Pebble needs one copy of the retained values, in the batch that it commits. Until then, there must be almost none.
func TestAtomicRemovalHoldsNoValuesBeforeItsCommit(t *testing.T) {
	const keys, size = 80, 900_000
	lease := api.LeaseID(1, time.Minute)
	var deletes []byte
	for i := range keys {
		deletes = AppendMember(deletes, fmt.Sprint("k.", i), []byte(delHeader), nil)
	}
	for name, command := range map[string][]byte{
		"transaction": EncodeTxn(nil, [][]byte{deletes, AppendMember(nil, "other.0", []byte(purgeHeader), nil)}),
		"lease":       EncodeLeases(KindLeaseExpire, lease),
	} {
		t.Run(name, func(t *testing.T) {
			// The store is on disk, because the files of an in-memory file system would be part of the measured heap.
			store, err := lsm.OpenStore(vfs.Default, t.TempDir(), lsm.WithCache(1<<20))
			must(t, err)
			defer store.Close()
			engine, err := store.Open("e", storage.Options{})
			must(t, err)
			hooked := &commitHook{Engine: engine, before: func() {}}
			w := &stepWorld{Engine: hooked, t: t, now: time.Hour, config: retainConfig(1, "1h"), meter: func() int64 { return 0 }}
			w.config.Retention, w.config.Metadata[api.MetadataRetainBytes] = api.LimitsRetention, "1000000000"
			w.open()
			w.configure()
			w.apply(EncodeLeases(KindLeaseGrant, lease))
			w.fill("other.%d", 1, 3)
			for i := range keys {
				w.apply(AppendPublish(nil, fmt.Sprint("k.", i), headerBlock(api.HeaderLease, lease), make([]byte, size)))
			}
			must(t, w.Checkpoint())
			start := reachableBytes()
			hooked.before = func() {
				if held := reachableBytes() - start; held > keys*size/2 {
					t.Errorf("the change holds %d bytes for values of %d bytes", held, keys*size)
				}
			}
			w.apply(command)
			if n := w.readable("k.*"); n != keys {
				t.Errorf("%d values are retained, want %d", n, keys)
			}
		})
	}
}

func reachableBytes() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

type commitHook struct {
	storage.Engine
	before func()
}

func (h *commitHook) Begin() storage.Tx {
	tx := h.Engine.Begin()
	return hookedTx{tx, tx.(storage.SubjectBounder), h.before}
}

type hookedTx struct {
	storage.Tx
	storage.SubjectBounder
	before func()
}

func (t hookedTx) Commit(at storage.Applied) error {
	t.before()
	return t.Tx.Commit(at)
}
