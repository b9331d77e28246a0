package filelog

import (
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/index"
)

var _ storage.BurstReader = (*Engine)(nil)

// Prefetch implements storage.BurstReader.
func (e *Engine) Prefetch(subjects [][]byte) {
	v := e.Borrow()
	defer e.Return()
	v.Prefetch(subjects)
}

// LoadNewest implements storage.BurstReader.
func (e *Engine) LoadNewest(subject string) (storage.Message, error) {
	for {
		v := e.Borrow()
		en, ok := v.Newest(subject)
		e.Return() // As in Load.
		if !ok {
			return storage.Message{}, storage.ErrNotFound
		}
		m, err := e.readCached(v, &en)
		if err != errGone {
			return m, e.noted(err)
		}
		if e.closed.Load() {
			return m, errClosed
		}
	}
}

// readCached is view.read with the burst cache.
func (e *Engine) readCached(v *view, en *index.Entry) (storage.Message, error) {
	if b := v.block(en.Loc.Block); b != nil && en.Loc.Len <= burstRecordBytesMax {
		rec := v.tail.find(en.Loc)
		if rec == nil {
			rec = e.burst.record(b, en.Loc)
		}
		if rec != nil {
			if m, err := b.messageOf(rec, en, en.Subject); err == nil {
				return m, nil
			}
		}
	}
	return v.read(en) // Only the file's own bytes can show that it is corrupt.
}

const (
	allBurstBytes       = 32 << 20 // shared by all engines of a store
	burstRecordBytesMax = 1 << 10  // for a larger record, the system call matters less

	// A stretch has the records that begin in burstStride bytes of a block.
	burstStretchBytes = 16 << 10
	burstStride       = burstStretchBytes - burstRecordBytesMax

	// A full cache starts over after burstMissesMax misses. That follows a changing set of keys without any bookkeeping
	// on a hit, and copies only 64 bytes per get if the set is far too large.
	burstMissesMax = allBurstBytes / 64

	burstIdleCalls = 4 // of Compact without a read, after which the memory is freed
)

// burstCache keeps stretches of the block files for bursts of gets. In a burst, all other system calls are shared by
// many gets, so the one that reads the record is the largest cost that is left.
//
// It needs no invalidation: the index says where a message is, and an engine never stores another record in that place.
// It is safe for concurrent use.
type burstCache struct {
	all    *atomic.Int64 // the bytes of all caches of the store
	idle   atomic.Int32  // calls of age since the last read
	misses atomic.Int64  // since it was last empty, for lack of room

	mu        sync.RWMutex
	stretches map[uint64][]byte // by block number and offset; their bytes never change
	closed    bool
}

// record returns the unchecked bytes of a small record, or nil if the caller must read them itself.
func (c *burstCache) record(b *block, at index.Loc) []byte {
	if c.idle.Load() != 0 {
		c.idle.Store(0)
	}
	from := at.Offset % burstStride
	to, start := from+at.Len, at.Offset-from
	key := uint64(at.Block)<<32 | uint64(start)
	c.mu.RLock()
	stretch := c.stretches[key]
	c.mu.RUnlock()
	if len(stretch) < int(to) { // It is missing, or the block has grown.
		stretch = c.fill(key, b, int64(start))
	}
	if len(stretch) < int(to) {
		return nil
	}
	return stretch[from:to:to]
}

// fill reads a stretch into the cache and returns it, or nil if there is no room or the read fails.
func (c *burstCache) fill(key uint64, b *block, start int64) []byte {
	if c.all.Load() >= allBurstBytes {
		if c.misses.Add(1) == burstMissesMax {
			c.clear()
		}
		return nil
	}
	stretch := make([]byte, max(0, min(burstStretchBytes, b.written.Load()-start)))
	if b.read(stretch, start) != nil {
		return nil // The fault may be outside the caller's record.
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil
	}
	if c.stretches == nil {
		c.stretches = map[uint64][]byte{}
	}
	if _, ok := c.stretches[key]; !ok {
		c.all.Add(burstStretchBytes)
	}
	c.stretches[key] = stretch
	return stretch
}

func (c *burstCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all.Add(-burstStretchBytes * int64(len(c.stretches)))
	c.stretches = nil
	c.misses.Store(0)
}

// age is called periodically, and empties a cache that is no longer read.
func (c *burstCache) age() {
	if c.idle.Add(1) == burstIdleCalls {
		c.clear()
	}
}

func (c *burstCache) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.clear()
}
