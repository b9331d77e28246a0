// Package quota decides whether there is space for a write. Four limits apply:
//
//	the quota of an account    an Account  charged by the proposing server and by the leader
//	max_mem and max_file       the Ledger  charged by the leader
//	the process's memory limit the Ledger  charged by the leader, if max_mem is not set
//	the free space of the disk the Ledger  charged by the leader
//
// Each limit is a balance that writes reduce, and that a periodic measurement of the actual usage (a "count") corrects.
// A write that would overdraw a balance is refused. Commands that store nothing always pass, and the caller exempts
// delete markers. A follower stores everything that was committed, regardless of the limits, but no faster than it can
// checkpoint; see Ledger.AdmitAppend.
//
// The package starts no goroutine; its callers decide when to count.
package quota

import (
	"math"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
)

const unlimited = math.MaxInt64

// balance is the number of bytes that writes may still use. It is negative when overdrawn.
type balance struct{ atomic.Int64 }

func (b *balance) take(n int64) bool { return b.Load() == unlimited || b.Add(-n) >= 0 }

// settle resets the balance after the usage was measured: it becomes limit minus held, the measured bytes. before is
// the balance when the measurement started. Writes charged since then may be missing from held, so they are subtracted
// too.
func (b *balance) settle(limit, held, before int64) {
	switch {
	case limit < 0:
		b.Store(unlimited)
	case before == unlimited:
		b.Store(limit - held)
	default:
		b.Store(limit - held - max(0, before-b.Load()))
	}
}

// Bytes holds a byte count for memory storage and one for file storage. In a limit, a negative count means unlimited.
type Bytes struct{ Memory, File int64 }

// budget keeps a server's streams within max_mem and max_file, based on the last measured usage and the writes admitted
// since.
type budget struct {
	memory, file balance
	drawn        atomic.Bool // since the last count
}

// newBudget returns a budget that has no limits until the first Recount.
func newBudget() *budget {
	b := new(budget)
	b.memory.Store(unlimited)
	b.file.Store(unlimited)
	return b
}

func (b *budget) take(storage api.StorageKind, n int64) bool {
	if !b.drawn.Load() { // A store for each write would bounce the cache line between processors.
		b.drawn.Store(true)
	}
	left := b.of(storage)
	if left.take(n) {
		return true
	}
	left.Add(n) // A large write that is refused repeatedly must not block smaller ones.
	return false
}

func (b *budget) of(storage api.StorageKind) *balance {
	if storage == api.MemoryStorage {
		return &b.memory
	}
	return &b.file
}

// Drawn reports whether any write was charged to the budget since the last Recount began.
func (b *budget) Drawn() bool { return b.drawn.Load() }

// Recount resets the remaining budget to the limits minus the stored bytes. The count callback measures the stored
// bytes and passes them to report, possibly later. It is not called if there are no limits.
func (b *budget) Recount(limits Bytes, count func(report func(held Bytes))) {
	b.drawn.Store(false)
	before := Bytes{b.memory.Load(), b.file.Load()}
	settle := func(held Bytes) {
		b.memory.settle(limits.Memory, held.Memory, before.Memory)
		b.file.settle(limits.File, held.File, before.File)
	}
	if limits.Memory < 0 && limits.File < 0 {
		settle(Bytes{})
		return
	}
	count(settle)
}
