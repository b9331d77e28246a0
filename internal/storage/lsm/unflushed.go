package lsm

import "sync"

// unflushedGrain is the size up to which commits share an element of unflushed.
const unflushedGrain = 256 << 10

// unflushed tracks an engine's commits until they are in a table. The database also flushes without a checkpoint, whenever
// a memtable is full.
type unflushed struct {
	mu      sync.Mutex
	commits []commitRun // ascending
	flushes uint64      // of the database, at the last commit
}

type commitRun struct {
	last  uint64 // log index
	bytes int64
}

func (u *unflushed) add(index uint64, bytes int64, flushes uint64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	flushed := flushes != u.flushes
	u.flushes = flushes
	if n := len(u.commits); n > 0 && !flushed && u.commits[n-1].bytes < unflushedGrain {
		u.commits[n-1] = commitRun{index, u.commits[n-1].bytes + bytes}
		return
	}
	u.commits = append(u.commits, commitRun{index, bytes})
}

// after forgets the commits up to a durable log index, and returns the size of the rest.
func (u *unflushed) after(durable uint64) (bytes int64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for len(u.commits) > 0 && u.commits[0].last <= durable {
		u.commits = u.commits[1:]
	}
	for _, c := range u.commits {
		bytes += c.bytes
	}
	return bytes
}

// Unflushed implements storage.Flusher.
func (e *Engine) Unflushed() int64 {
	dirty := e.Dirty()
	if dirty <= unflushedGrain {
		return dirty
	}
	return min(dirty, e.unflushed.after(e.Durable().Index))
}
