package cluster

import (
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/wal"
)

// storeKind identifies one of a server's stores.
type storeKind uint8

const (
	storeMeta   storeKind = iota // the meta group, separate from all streams
	storeFile                    // storage: file
	storeMemory                  // storage: memory
	storeRocks                   // storage: rocksdb, opened on first use
)

// storeOf chooses the store for a stream's configuration.
func storeOf(cfg *api.StreamConfig) storeKind {
	switch cfg.Engine() {
	case api.StorageRocksDB:
		return storeRocks
	case api.MemoryStorage.String():
		return storeMemory
	}
	return storeFile
}

// local is the storage and state machine of a stream's local replica.
type local struct {
	id      uint64 // raft id
	engine  storage.Engine
	machine *stream.Stream
	kind    storeKind
	name    string    // of the engine
	closed  bool      // guarded by maint
	dirty   int64     // the engine's dirty bytes at the last maintenance; guarded by maint
	since   time.Time // when the engine became dirty; guarded by maint
	queued  bool      // its checkpoint waits in the checkpointQueue; guarded by maint
}

const engineNameFormat = "g%d-r%d" // group, raft id

func engineName(g wal.GroupID, id uint64) string { return fmt.Sprintf(engineNameFormat, g, id) }

func engineOptions(cfg *api.StreamConfig) storage.Options {
	return storage.Options{Compress: cfg.Compression == api.S2Compression}
}

// compactStep is roughly how many bytes one call of Compact scans.
const compactStep = 16 << 20

// compact reclaims disk space in proportion to the bytes written, so that wasted space stays bounded under any load and
// a large purge is reclaimed gradually. Each byte written makes at most one byte obsolete. Reclaiming that byte takes
// up to two bytes of scanning, because the scanned blocks may be only half garbage. compact scans twice that, four
// bytes per byte written, so that it also clears any backlog.
func (l *local) compact(written int64) (more bool, err error) {
	for steps := 1 + 4*written/compactStep; steps > 0; steps-- {
		if more, err = l.engine.Compact(); err != nil || !more {
			return false, err
		}
	}
	return true, nil
}
