package meta

import (
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
)

// streamView mirrors the table of streams for lookups by key. Shards and the readers of peer connections, which serve
// every account, use it so that they never wait for the machine's lock while one account's large command is applied.
//
// It is updated before the write lock is released, and after the serverView. So it is never older than an earlier read
// under the lock, and the servers of a stream found in it are known.
type streamView struct {
	byKey  sync.Map // Key to *Stream
	issued atomic.Uint64

	copiers atomic.Pointer[map[api.Copier]bool] // of every stream that has been in the view; replaced when it grows
}

// Stream returns a stream, or nil. It does not block.
func (m *Machine) Stream(k Key) *Stream {
	found, _ := m.streams.byKey.Load(k)
	s, _ := found.(*Stream)
	return s
}

// Issued returns the last id that was issued. A later call of Stream sees the commands that issued ids up to that one.
func (m *Machine) Issued() uint64 { return m.streams.issued.Load() }

// publish copies the entries of the changed keys into the view. The caller holds the machine's write lock.
func (v *streamView) publish(streams map[Key]*Stream, changed []Key, issued uint64) {
	for _, k := range changed {
		if s := streams[k]; s != nil {
			v.addCopiers(s)
			v.byKey.Store(k, s)
		} else {
			v.byKey.Delete(k)
		}
	}
	v.issued.Store(issued) // Last; see Issued.
}

// keys returns the keys in the view, in any order.
func (v *streamView) keys() (keys []Key) {
	v.byKey.Range(func(k, _ any) bool {
		keys = append(keys, k.(Key))
		return true
	})
	return keys
}
