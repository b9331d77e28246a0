package tenant

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

const (
	// readOverhead is the memory of a waiting read beyond its request, including the garbage of growing lists.
	readOverhead = 1 << 10

	// Once the pool is used up, each backlog may still hold 1/readSpareShare of the limit. Once it holds twice its limit,
	// only readBytesMin is left for each.
	readSpareShare = 64
	readBytesMin   = 8 << 10

	// readStalledAfter is how long a client is paused if no read of its backlog succeeds.
	readStalledAfter = 500 * time.Millisecond
)

// ReadPool bounds the memory of all reads that wait for a read index on a server. A backlog may hold as much as it leaves
// free, so a bucket without a leader does not stop the reads of the others.
type ReadPool struct {
	limit, total atomic.Int64
}

// SetLimit changes the pool's limit in bytes.
func (p *ReadPool) SetLimit(bytes int64) { p.limit.Store(bytes) }

// Backlog counts the waiting reads of one bucket, or of one account in the meta group.
//
// A client is paused at half of the backlog's allowance, so that there is room for the reads that cannot be paused.
// The pause ends if the backlog stalls, because the connection also carries pings, lock renewals and other reads.
type Backlog struct {
	Pool *ReadPool // set before the first use

	held    atomic.Int64
	served  atomic.Uint64
	stalled atomic.Bool
	awaited atomic.Bool // drained is set

	mu      sync.Mutex
	drained chan struct{} // closed when paused clients may continue
}

// ReadCost returns the bytes that a read counts for, given the size of its request.
func ReadCost(request int) int64 { return int64(request) + readOverhead }

// Admit reports whether a read may wait. The caller then passes its cost to Hold. If out.MayBlock is set, Admit may pause
// the client, so the caller must hold no lock. out may be nil.
func (b *Backlog) Admit(out *broker.Batch, cost int64) bool {
	if 2*(b.held.Load()+cost) <= b.allowance() {
		return true
	}
	if out != nil && out.MayBlock && !b.stalled.Load() {
		out.Flush() // It may start reads that the backlog waits for.
		for more := true; more; {
			more = b.awaitProgress() && !b.fits(cost)
		}
	}
	return b.fits(cost)
}

// Hold counts admitted reads as waiting.
func (b *Backlog) Hold(cost int64) {
	b.held.Add(cost)
	b.Pool.total.Add(cost)
}

// Release ends Hold. served is false if the reads have failed.
func (b *Backlog) Release(cost int64, served bool) {
	b.Pool.total.Add(-cost)
	if served {
		b.served.Add(1)
		if b.stalled.Load() {
			b.stalled.Store(false)
		}
	}
	b.held.Add(-cost)
	if b.awaited.Load() && b.low() {
		b.wake()
	}
}

// Track counts a read as waiting until the returned function is called, which calls done. If the read is not admitted,
// Track returns nil.
func (b *Backlog) Track(request int, done func(error)) func(error) {
	cost := ReadCost(request)
	if !b.Admit(nil, cost) {
		return nil
	}
	b.Hold(cost)
	return func(err error) {
		b.Release(cost, err == nil)
		done(err)
	}
}

func (b *Backlog) allowance() int64 {
	limit, total := b.Pool.limit.Load(), b.Pool.total.Load()
	if total >= 2*limit {
		return readBytesMin
	}
	return max(limit-total, limit/readSpareShare, readBytesMin)
}

// fits admits one request of any size, as long as the pool is not used up.
func (b *Backlog) fits(cost int64) bool {
	held := b.held.Load()
	return held+cost <= b.allowance() || held == 0 && b.Pool.total.Load() < b.Pool.limit.Load()
}

func (b *Backlog) low() bool { return 4*b.held.Load() <= b.allowance() }

// awaitProgress waits until the backlog is low, for at most readStalledAfter. It reports whether a read has succeeded
// meanwhile.
func (b *Backlog) awaitProgress() bool {
	before := b.served.Load()
	b.mu.Lock()
	if b.drained == nil {
		b.drained = make(chan struct{})
		b.awaited.Store(true)
	}
	drained := b.drained
	b.mu.Unlock()
	if b.low() { // After awaited was set, so that no wakeup is lost.
		return false
	}
	timer := time.NewTimer(readStalledAfter)
	defer timer.Stop()
	select {
	case <-drained:
	case <-timer.C:
		b.stalled.Store(b.served.Load() == before)
	}
	return b.served.Load() != before
}

func (b *Backlog) wake() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.drained != nil {
		close(b.drained)
		b.drained = nil
		b.awaited.Store(false)
	}
}
