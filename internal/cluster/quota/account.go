package quota

import (
	"maps"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
)

// Tiers maps a replica count to the bytes used by, or allowed for, the account's streams with that count. An account
// whose limits do not depend on the replica count has the single key AnyReplicas.
type Tiers map[int]Bytes

// AnyReplicas is the key in Tiers for an account that has one limit for all streams, whatever their replica count.
// Every replica counts against that limit. A limit for a specific replica count counts each stream's bytes only once.
const AnyReplicas = 0

// graceBytes is the number of bytes by which delete markers may exceed an account's limit, even if they free no space.
// Without it, deleting a missing key would fail when the account is at its limit.
const graceBytes = 16 << 10

// Account keeps the streams of one account within its storage limits. Usage is measured periodically across the whole
// cluster. Between two measurements ("counts"), Account adds the writes that this server has completed or has in
// flight. It learns of writes on other servers only from the next count; window.go bounds the resulting error.
type Account struct {
	wake      func() // asks for a count; must not block
	limited   atomic.Bool
	stale     atomic.Bool  // usage may have changed since the last count began
	wrote     atomic.Bool  // see TakeWrote
	repeats   atomic.Int32 // see Tick
	servers   atomic.Int64
	holding   atomic.Bool // the backlog has commands or is running one; changed under mu
	uncounted atomic.Bool // writes wait for a valid count; changed under mu

	suspended atomic.Pointer[api.Error] // see Suspend

	mu      sync.Mutex
	limits  Tiers
	pools   map[poolKey]*pool
	begun   uint64 // number of usage counts started
	settled uint64 // the newest count that has reported
	backlog backlog

	watcherBytes map[api.StorageKind]int64 // see watchers.go

	// See start.go.
	awaitsCounts, starting, serverLimited bool
	validAfter                            uint64 // counts up to this number do not clear uncounted
}

type poolKey struct {
	tier    int
	storage api.StorageKind
}

// pool is the usage that one limit applies to.
type pool struct {
	base     int64 // the last usage count, minus the value of written when it began
	written  int64 // net growth by all completed writes
	inFlight int64
	shared   int64 // the value of written when the newest usage count began
	totals   writeTotals
}

// A server measures the account's usage ahead of schedule once its own writes have filled 1/earlyShare of the remaining
// quota. That measurement is how other servers learn of its writes, so they are updated more often as the account nears
// its limit.
const earlyShare = 8

// NewAccount returns an account without limits. wake is called to request an early recount of the account's usage.
func NewAccount(wake func()) *Account {
	return &Account{wake: wake, pools: make(map[poolKey]*pool), watcherBytes: make(map[api.StorageKind]int64)}
}

// SetLimits replaces the account's limits. If limits are set per replica count, a stream whose replica count has no
// entry cannot store anything.
func (a *Account) SetLimits(limits Tiers) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if maps.Equal(a.limits, limits) {
		return
	}
	a.limits = limits
	l, untiered := limits[AnyReplicas]
	if limited := !untiered || l.Memory >= 0 || l.File >= 0; a.limited.Swap(limited) != limited && a.awaitsCounts {
		a.requireCount()
	}
	a.stale.Store(true)
}

// Limited reports whether writes have to be charged.
func (a *Account) Limited() bool { return a.limited.Load() }

// Stale reports whether the account's usage is due to be recounted.
func (a *Account) Stale() bool { return a.stale.Load() }

// TakeWrote reports whether a write has completed on this server since the last call, in which case other servers
// should recount the usage too.
func (a *Account) TakeWrote() bool { return a.wrote.Swap(false) }

// Invalidate requests a recount, because the usage has changed in a way that no Charge has recorded.
func (a *Account) Invalidate() {
	if a.Limited() {
		a.stale.Store(true)
		a.repeats.Store(invalidRepeats)
		a.wake()
	}
}

// invalidRepeats is the number of regular rounds after Invalidate in which the usage is recounted again.
const invalidRepeats = 3

// Tick is called before each regular round of counts. It repeats a recount that Invalidate has requested, because the
// first one may run too early. For example, a shorter retention window frees space only once the stream has applied it.
func (a *Account) Tick() {
	if a.repeats.Load() > 0 {
		a.repeats.Add(-1)
		a.stale.Store(true)
	}
}

// Write is a command to a stream.
type Write struct {
	Storage  api.StorageKind
	Replicas int
	Bytes    int64 // upper bound on the bytes added to one replica
	Markers  bool  // it stores only delete markers
	Force    bool  // it is charged even if there is no room

	Auxiliary bool // Bytes is auxiliary state, which has its own allowance
}

// Charge is the reservation of a write that is in flight.
type Charge struct {
	account       *Account
	pool          *pool
	copies, bytes int64
	limit         int64
}

// Fits reports whether there is room for a write. It charges nothing.
func (a *Account) Fits(w Write) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, fits := a.quote(w)
	return fits
}

// FitsReplicas reports whether the account's quota allows changing a stream's replica count. bytes is the size of one
// replica.
func (a *Account) FitsReplicas(storage api.StorageKind, bytes int64, from, to int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	w := Write{Storage: storage, Replicas: to, Bytes: bytes} // The stream moves to another tier.
	if l, untiered := a.limits[AnyReplicas]; untiered {
		if to <= from {
			return true
		}
		if limit := l.Of(storage); limit >= 0 && bytes*int64(to) > limit { // The last count may lack its newest writes.
			return false
		}
		w.Replicas = to - from
	}
	_, fits := a.quote(w)
	return fits
}

// Charge reserves room for a write. If ok is true, the caller must settle the charge.
func (a *Account) Charge(w Write) (c Charge, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c, ok = a.quote(w); ok {
		c.pool.inFlight += c.copies * c.bytes
	}
	return c, ok
}

func (a *Account) quote(w Write) (c Charge, fits bool) {
	c = Charge{account: a, bytes: w.Bytes}
	c.pool, c.copies, c.limit = a.poolOf(w)
	need := c.pool.base + c.pool.written + c.pool.inFlight + c.copies*c.bytes
	if w.Markers && w.Auxiliary {
		need -= auxiliaryGrace
	} else if w.Markers {
		need -= graceBytes
	}
	if fits = w.Force || w.Bytes == 0 || c.limit < 0 || need <= c.limit; !fits {
		a.Invalidate() // The usage is an upper estimate, so a recount may find free space.
	}
	return c, fits
}

// poolOf returns the usage counters (pool) that a write is charged to, how many replicas of the write count against
// them, and the account's limit for that pool.
func (a *Account) poolOf(w Write) (p *pool, copies, limit int64) {
	if w.Auxiliary {
		return a.pool(poolKey{AuxiliaryTier, w.Storage}), 1, a.auxiliaryLimit(w.Storage)
	}
	key, copies := poolKey{AnyReplicas, w.Storage}, int64(max(w.Replicas, 1))
	limits, untiered := a.limits[AnyReplicas]
	if !untiered {
		key.tier, copies = int(copies), 1
		limits = a.limits[key.tier]
	}
	return a.pool(key), copies, limits.Of(w.Storage)
}

func (a *Account) pool(key poolKey) *pool {
	p := a.pools[key]
	if p == nil {
		p = new(pool)
		a.pools[key] = p
	}
	return p
}

// Bytes is what was reserved for one replica.
func (c Charge) Bytes() int64 { return c.bytes }

// Cancel releases the reservation of a write that was not proposed.
func (c Charge) Cancel() {
	c.account.mu.Lock()
	defer c.account.mu.Unlock()
	c.pool.inFlight -= c.copies * c.bytes
}

// Settle releases the quota that Account.Charge reserved, and records the write's actual effect. grown is the number of
// bytes by which one replica grew; it may be negative.
func (c Charge) Settle(grown int64) {
	a := c.account
	a.mu.Lock()
	defer a.mu.Unlock()
	c.pool.inFlight -= c.copies * c.bytes
	c.pool.written += c.copies * grown
	a.wrote.Store(true)
	a.stale.Store(true)
	if p := c.pool; grown > 0 && c.limit >= 0 && p.written-p.shared > (c.limit-p.base-p.written)/earlyShare {
		a.wake()
	}
}

// BeginCount starts a recount of the account's usage, and returns the function that receives the result. A write that
// completes in between may be counted twice until the next recount, but is never missed.
func (a *Account) BeginCount() (report func(held Tiers)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stale.Store(false)
	a.begun++
	number, before := a.begun, make(map[poolKey]pool, len(a.pools))
	for key, p := range a.pools { // order: a copy
		before[key], p.shared = *p, p.written
	}
	return func(held Tiers) {
		defer a.Release()
		a.mu.Lock()
		defer a.mu.Unlock()
		if number < a.settled {
			return
		}
		a.settled = number
		if number > a.validAfter && !a.starting {
			a.uncounted.Store(false)
		}
		for tier := range held { // order: a set
			a.pool(poolKey{tier, api.MemoryStorage})
			a.pool(poolKey{tier, api.FileStorage})
		}
		for key, p := range a.pools { // order: each is independent
			p.base = held[key.tier].Of(key.storage) - before[key].written
			p.totals.counted = before[key].totals.completed
		}
	}
}

// Of returns the bytes for a kind of storage.
func (b Bytes) Of(storage api.StorageKind) int64 {
	if storage == api.MemoryStorage {
		return b.Memory
	}
	return b.File
}
