package kv

import (
	"encoding/json"
	"strings"
	"time"
)

// A lock keeps its guard and its queue in delete markers, under the lock's key with these suffixes.
const (
	LockGuardSuffix = "._cleat.lease"
	LockQueueSuffix = "._cleat.queue"
)

// lockHandover is how long a free lock keeps its queue. Any waiter that is alive takes the lock sooner.
const lockHandover = 30 * time.Second

// LockOf returns the lock to which a guard or a queue belongs. It accepts a key or a subject.
func LockOf(key string) (lock string, ok bool) {
	if lock, ok = strings.CutSuffix(key, LockGuardSuffix); ok {
		return lock, true
	}
	return strings.CutSuffix(key, LockQueueSuffix)
}

// LockGrace returns how long a lock whose key has no value still needs its guard and queue, given their bodies. A holder
// that has not released the guard may run for another TTL, and waiters need time to take their turn.
func LockGrace(guard, queue []byte) (grace time.Duration) {
	var holder struct {
		TTL time.Duration `json:"ttl"`
	}
	if json.Unmarshal(guard, &holder) == nil {
		grace = max(holder.TTL, 0)
	}
	var waiters []string
	if json.Unmarshal(queue, &waiters) == nil && len(waiters) > 0 {
		grace = max(grace, grace+lockHandover) // The sum may overflow.
	}
	return grace
}
