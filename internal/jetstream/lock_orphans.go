package jetstream

import (
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
)

// orphanedHolders remembers the locks that were held when their bucket was deleted. Their holders may still be running, so
// a new bucket of the same name must not grant those locks yet. Only servers that had a replica know them.
type orphanedHolders struct {
	until sync.Map // orphanedLock to time.Time
}

type orphanedLock struct{ account, subject string }

func (o *orphanedHolders) remember(cs *cluster.Stream) {
	m := cs.Machine()
	if m == nil {
		return
	}
	for subj, ttl := range m.Locks().HolderTTLs() {
		wait := min(ttl, stream.LockEpochWaitMax)
		lock, until := orphanedLock{cs.Account(), subj}, time.Now().Add(wait)
		o.until.Store(lock, until)
		time.AfterFunc(wait, func() { o.until.CompareAndDelete(lock, until) })
	}
}

// delay returns how long the orphaned holder of a lock may still run.
func (o *orphanedHolders) delay(account, subj string) time.Duration {
	if until, ok := o.until.Load(orphanedLock{account, subj}); ok {
		return max(time.Until(until.(time.Time)), 0)
	}
	return 0
}
