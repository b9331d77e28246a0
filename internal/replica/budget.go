package replica

import "sync/atomic"

// budgetStep is the unit in which batches are charged to a Budget, so most commands never touch the shared counter. A
// group may always queue this many bytes, even if the Budget is used up, so that a flood of writes to one Raft group
// does not block small writes to another.
const budgetStep = 4 << 10

// QueueBytesMax bounds the commands in one queue of a group, whether they wait for a leader or to be proposed by it.
const QueueBytesMax = 64 << 20

// budgetMin is what an account may hold even if the server's budget is used up.
const budgetMin = 2 << 20

// Budget bounds the memory of the commands that the groups of one account have accepted and not yet applied. Concurrent
// callers may each exceed it by one command. A nil Budget enforces only QueueBytesMax.
type Budget struct {
	Limit  int64
	Server *Budget // is charged too, for all accounts; may be nil
	used   atomic.Int64
}

// Fits reports whether both a queue that holds queued bytes and the budget have room for a command of size bytes.
func (b *Budget) Fits(queued, size int) bool {
	queued += size
	if queued > QueueBytesMax {
		return false
	}
	if b == nil || queued <= budgetStep {
		return true
	}
	used := b.used.Load() + int64(size)
	return used <= b.Limit && (used <= budgetMin || b.Server.fitsServer(size))
}

// fitsServer admits one command that is larger than half of the budget, so that a small memory limit rules out no value
// or transaction.
func (b *Budget) fitsServer(size int) bool {
	return b == nil || b.used.Load()+min(int64(size), b.Limit/2) <= b.Limit
}

// Add charges bytes, or releases them if negative.
func (b *Budget) Add(bytes int) {
	if b != nil {
		b.used.Add(int64(bytes))
		b.Server.Add(bytes)
	}
}

// Used returns the charged bytes.
func (b *Budget) Used() int64 { return b.used.Load() }
