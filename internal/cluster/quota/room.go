// Package quota decides whether there is room for a write. Three things bound it, under one rule:
//
//	the quota of an account    a Budget    charged by the server of the client
//	max_mem and max_file       the Ledger  charged by the leader
//	the free space of the disk the Ledger  charged by the leader
//
// Each is a balance that writes draw on without a lock, and that a periodic count sets right. A write that overdraws one is
// refused, unless it makes room: deletes and purges, of keys too, and expiry always pass. A follower stores whatever was
// committed.
//
// The package has no goroutine: its callers say when to count.
package quota

import (
	"math"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
)

const unlimited = math.MaxInt64

// balance is the bytes that writes may still take; below 0 it is overdrawn.
type balance struct{ atomic.Int64 }

func (b *balance) take(n int64) bool { return b.Load() == unlimited || b.Add(-n) >= 0 }

// settle sets the balance from a count that began when it stood at before. What was taken since may be missing from the count,
// so it stays taken.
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

// Bytes is an amount for each kind of storage. As a limit, a negative amount means none.
type Bytes struct{ Memory, File int64 }

// Budget keeps what some streams hold within limits. It goes by a count that is a moment old and by what it has admitted since, so
// several servers that share a limit may let a little too much through.
type Budget struct {
	memory, file balance
	drawn        atomic.Bool // since the last count
}

// NewBudget makes a budget that has no limits until it is counted.
func NewBudget() *Budget {
	b := new(Budget)
	b.memory.Store(unlimited)
	b.file.Store(unlimited)
	return b
}

// Admit charges a write and reports whether it may be proposed.
func (b *Budget) Admit(storage api.StorageKind, p *stream.Proposal) bool {
	return !p.Stores() || b.take(storage, int64(p.Len())) || onlyMarkers(p)
}

func (b *Budget) take(storage api.StorageKind, n int64) bool {
	if !b.drawn.Load() { // A store for each write would bounce the cache line between processors.
		b.drawn.Store(true)
	}
	return b.of(storage).take(n)
}

func (b *Budget) of(storage api.StorageKind) *balance {
	if storage == api.MemoryStorage {
		return &b.memory
	}
	return &b.file
}

// Drawn reports whether a write was charged since the last count began.
func (b *Budget) Drawn() bool { return b.drawn.Load() }

// Recount sets the balances to the limits less what is held. count finds that out and may report it later; it is not called if
// there are no limits.
func (b *Budget) Recount(limits Bytes, count func(report func(held Bytes))) {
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

// markerBytesMax bounds a command that passes without room because it removes keys.
const markerBytesMax = 8 << 10

// onlyMarkers reports whether a command stores nothing but delete and purge markers. A publish says so itself. A batch, or a
// command from another server, is decoded, which happens only when there is no room.
func onlyMarkers(p *stream.Proposal) bool {
	switch {
	case p.Len() > markerBytesMax:
		return false
	case p.Encoded == nil:
		return p.Removes && len(p.Data) == 0
	}
	return stream.EveryMessage(p.Encoded, func(header, data []byte) bool { return len(data) == 0 && kv.OperationOf(header) != kv.Put })
}
