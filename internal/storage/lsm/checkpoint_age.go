package lsm

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
)

// A flush makes Pebble rewrite a level, however little it holds. Under a light load, checkpoints therefore wait until the
// backlog, the work of replaying the unflushed commits after a crash, is worth a flush. It is measured in bytes.
const (
	checkpointAgeMax = time.Hour
	backlogMax       = 24 << 20
	backlogPerRecord = 512 // A replay costs more for each record than its bytes suggest.

	// A burst is flushed once it has ended, so that it does not slow a restart for the next hour.
	backlogIdleMax = 2 << 20
	idleAfter      = 5 * time.Second
)

var (
	_ storage.Delayer = (*Engine)(nil)
	_ storage.Freer   = (*tx)(nil)
)

// backlog measures the commits of all engines since the last flush.
type backlog struct {
	total atomic.Int64

	mu        sync.Mutex
	flushing  int64 // total when the last flush began
	flushed   int64 // the same for the last one that has succeeded
	seen      int64 // total at changedAt
	changedAt time.Time
}

func (b *backlog) flushBegan() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.flushing = b.total.Load()
}

func (b *backlog) flushEnded() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.flushed = b.flushing
}

func (b *backlog) worthAFlush(now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if total := b.total.Load(); total != b.seen {
		b.seen, b.changedAt = total, now
	}
	bytes := b.seen - b.flushed
	return bytes >= backlogMax || (bytes >= backlogIdleMax && now.Sub(b.changedAt) >= idleAfter)
}

// FreedAux implements storage.Freer. Only a flush lets the space return.
func (t *tx) FreedAux(bytes uint64) { t.db.backlog.total.Add(int64(bytes)) }

// CheckpointAge implements storage.Delayer.
func (e *Engine) CheckpointAge(now time.Time) time.Duration {
	if e.db.backlog.worthAFlush(now) {
		return 0
	}
	return checkpointAgeMax
}

// AdoptFlushes implements storage.Delayer.
func (e *Engine) AdoptFlushes() (advanced bool, err error) {
	e.work.Lock()
	defer e.work.Unlock()
	flushes := e.db.flushes.Load()
	if e.closed.Load() || flushes == 0 { // What an earlier process has left may not be on disk yet.
		return false, nil
	}
	durable := e.Durable().Index
	if durable <= e.checkpointed {
		return false, nil
	}
	e.checkpointed = durable
	e.change.Lock()
	e.dirty.Store(min(e.dirty.Load(), e.unflushed.after(durable)))
	e.change.Unlock()
	e.db.floor.raise(e.current.Load().keyed, durable)
	if e.db.floorFlushes.Swap(flushes) == flushes {
		return true, nil // The floor is saved once for each flush.
	}
	return true, e.db.saveFloor()
}
