package replica

import "sync/atomic"

// budgetStep is the unit in which batches are charged to a Budget, so most commands never touch the shared counter. A
// group may always queue this many bytes, even if the Budget is used up, so that a flood of writes to one Raft group
// does not block small writes to another.
const budgetStep = 4 << 10

// Budget bounds the memory of the commands that the groups of one account have accepted and not yet applied. Concurrent
// callers may each exceed it by one command. A nil Budget is unlimited.
type Budget struct {
	Limit int64
	used  atomic.Int64
}

// Fits reports whether the budget has room for a command of size bytes. queued is the number of bytes that are already
// in the command's queue.
func (b *Budget) Fits(queued, size int) bool {
	return b == nil || queued+size <= budgetStep || b.used.Load()+int64(size) <= b.Limit
}

// Add charges bytes, or releases them if negative.
func (b *Budget) Add(bytes int) {
	if b != nil {
		b.used.Add(int64(bytes))
	}
}

// Used returns the charged bytes.
func (b *Budget) Used() int64 { return b.used.Load() }
