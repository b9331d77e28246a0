package lsm

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

const (
	largeCopyBytes = 3 << 20 // into the retention window, by one change
	cacheLimitFor  = 2 * time.Second
)

// cacheLimit shrinks the block cache while large values are being removed. They are read once, but Pebble has no read
// that bypasses the cache, so they would fill it just as their copies need more memtables.
type cacheLimit struct {
	mu      sync.Mutex
	copied  int64  // bytes that large changes have copied; end resets it
	release func() // nil while the cache has its full size
	timer   *time.Timer
}

// add counts the bytes that a large change has copied. When the total reaches one memtable (a fifth of the cache), the
// cache shrinks by two fifths, until no large change has come for cacheLimitFor. Below that total, the copies need little
// memory, and a smaller cache would only slow down the reads of small values.
func (l *cacheLimit) add(cache *pebble.Cache, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.copied == 0 {
		l.timer = time.AfterFunc(cacheLimitFor, l.end)
	} else {
		l.timer.Reset(cacheLimitFor)
	}
	l.copied += bytes
	if l.release == nil && l.copied >= cache.MaxSize()/5 {
		l.release = cache.Reserve(int(cache.MaxSize() * 2 / 5))
	}
}

// end restores the cache's size. It must be called before the database closes.
func (l *cacheLimit) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.copied > 0 {
		l.timer.Stop()
	}
	if l.release != nil {
		l.release()
	}
	l.copied, l.release = 0, nil
}
