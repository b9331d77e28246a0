package stream

import (
	"maps"
	"sync"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

// lockState is what a compaction needs to know of a lock to decide about its guard and queue.
type lockState struct {
	held    bool
	grace   int64 // see kv.LockGrace
	changed int64 // when the lock's key or its guard was last written
	undated bool  // the lock's key is gone without a marker, so it may have been held until just now
}

// lockOf reads the lock whose guard or queue subj is. For any other subject it returns the zero value.
func lockOf(r storage.Reader, subj string) lockState {
	lock, ok := kv.LockOf(subj)
	if !ok {
		return lockState{}
	}
	value, guard, queue := newestIn(r, lock), newestIn(r, lock+kv.LockGuardSuffix), newestIn(r, lock+kv.LockQueueSuffix)
	grace := int64(kv.LockGrace(guard.Data, queue.Data))
	return lockState{held: value.Seq != 0 && !header.IsMarker(value.Header), grace: grace,
		changed: max(value.Time, guard.Time), undated: value.Seq == 0 && grace > 0}
}

func (l lockState) inUse(now int64) bool { return l.held || l.grace > 0 && now-l.changed < l.grace }

// idleLocks dates the end of locks whose key has no marker any more, by when this replica first saw them so. It is not
// replicated: a new leader starts over, which only keeps a marker longer.
type idleLocks struct {
	mu    sync.Mutex
	since map[uint64]int64 // by the revision of a guard or a queue
}

// needs reports whether a lock may still need a marker.
func (x *idleLocks) needs(r storage.Reader, subj string, marker uint64, now int64) bool {
	lock := lockOf(r, subj)
	x.mu.Lock()
	defer x.mu.Unlock()
	if !lock.undated {
		delete(x.since, marker)
		return lock.inUse(now)
	}
	if x.since == nil {
		x.since = make(map[uint64]int64)
	}
	if x.since[marker] <= lock.changed {
		x.since[marker] = now
	}
	lock.changed = max(lock.changed, x.since[marker])
	return lock.inUse(now)
}

// prune forgets the markers that have been removed.
func (x *idleLocks) prune(r storage.Reader) {
	x.mu.Lock()
	gone := maps.Clone(x.since)
	x.mu.Unlock()
	maps.DeleteFunc(gone, func(marker uint64, _ int64) bool {
		seq, _, _ := r.NextSeq(nil, marker)
		return seq == marker
	})
	x.mu.Lock()
	defer x.mu.Unlock()
	maps.DeleteFunc(x.since, func(marker uint64, _ int64) bool { return gone[marker] != 0 })
}
