package quota

import (
	"math"
	"runtime/metrics"
	"sync/atomic"

	shares "github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Without max_mem, memory streams are bounded by these percentages of the process's memory limit (ADR 60).
const (
	heapPercentMax   = 85 // the whole live heap; the rest is for garbage
	streamPercentMin = 10 // always available to them, so that other uses of memory do not stop a small bucket
	recountPercent   = 5  // writes that trigger an early measurement
)

// As the live heap passes these percentages of the limit, memory streams give up their garbage by ever stronger means.
const (
	tightPercent     = 70 // they are compacted early
	crowdedPercent   = 90 // the frozen views of stalled watchers expire
	exhaustedPercent = 95 // writes that add garbage are refused
)

// Heap is a measurement of the process's memory.
type Heap struct {
	Limit int64  // the Go runtime's memory limit, or 0 if there is none
	Live  int64  // as of the last garbage collection
	Cycle uint64 // the number of that collection
}

// ReadHeap measures this process.
func ReadHeap() Heap {
	s := []metrics.Sample{{Name: "/gc/gomemlimit:bytes"}, {Name: "/gc/heap/live:bytes"}, {Name: "/gc/cycles/total:gc-cycles"}}
	metrics.Read(s)
	h := Heap{Limit: int64(s[0].Value.Uint64()), Live: int64(s[1].Value.Uint64()), Cycle: s[2].Value.Uint64()}
	if h.Limit == math.MaxInt64 {
		h.Limit = 0
	}
	return h
}

func (h Heap) percent(n int64) int64 { return h.Limit / 100 * n }

func (h Heap) above(percent int64) bool { return h.Limit != 0 && h.Live > h.percent(percent) }

// Tight reports whether memory streams should be compacted early.
func (h Heap) Tight() bool { return h.above(tightPercent) }

// Crowded reports whether stalled watchers must give up the overwritten values of memory streams.
func (h Heap) Crowded() bool { return h.above(crowdedPercent) }

// Exhausted reports whether memory streams must free their garbage before they take more writes.
func (h Heap) Exhausted() bool { return h.above(exhaustedPercent) }

// Exceeded reports whether the live heap alone is larger than the limit.
func (h Heap) Exceeded() bool { return h.above(100) }

// Room returns the bytes by which the live heap may grow. held is the size of the memory streams, which may have grown
// since the last collection.
func (h Heap) Room(held int64) int64 {
	if h.Limit == 0 {
		return unlimited
	}
	return h.percent(heapPercentMax) - max(h.Live, held)
}

// StreamBytesMax returns the most that memory streams may store, or 0 if there is no limit.
func (h Heap) StreamBytesMax() int64 { return h.percent(shares.StreamPercentMax) }

// heapBudget is the number of bytes by which memory streams may still grow.
type heapBudget struct {
	left      balance
	recountAt atomic.Int64 // the balance below which the heap is measured early
	settled   atomic.Bool  // no write was checked since the last count
	refused   atomic.Bool  // a write did not fit since the last count

	// Owned by the goroutine that calls Ledger.Count.
	cycle    uint64
	held     int64 // stored in memory streams at the last count
	overhead int64 // the rest of the live heap: indexes, caches and connections
	warned   bool
}

// AdmitHeap charges the growth of a memory stream, and reports whether it fits within the process's memory limit.
func (l *Ledger) AdmitHeap(bytes int64) bool {
	b := &l.heap
	if b.settled.Load() {
		b.settled.Store(false)
	}
	if !b.left.take(bytes) {
		b.left.Add(bytes)
		b.refused.Store(true)
		return false
	}
	if b.left.Load() < b.recountAt.Load() {
		loop.Wake(l.low)
	}
	return true
}

func (l *Ledger) countHeap() {
	b := &l.heap
	if l.opts.Heap == nil || l.opts.Limits == nil {
		return
	}
	if maxMem, _ := l.opts.Limits(); maxMem >= 0 {
		b.left.Store(unlimited)
		return
	}
	if b.settled.Swap(true) && b.recountAt.Load() >= 0 && !b.warned {
		return // Idle, and not near the limit.
	}
	h, before := l.opts.Heap(), b.left.Load()
	if h.Limit == 0 {
		b.left.Store(unlimited)
		return
	}
	held := l.opts.Stores.Held().Memory
	// The live heap is known only after a collection. Holding the overhead constant in between lets a delete free its
	// bytes immediately. The collection may have run before the deletes since the last count.
	if h.Cycle != b.cycle {
		b.cycle, b.overhead = h.Cycle, max(0, h.Live-max(held, b.held))
	}
	b.held = held
	allowed := min(max(h.percent(heapPercentMax)-b.overhead, h.percent(streamPercentMin)), h.StreamBytesMax())
	b.left.settle(allowed, held, before)
	b.recountAt.Store(b.left.Load() - h.percent(recountPercent))
	switch refused := b.refused.Swap(false); {
	case refused && !b.warned:
		b.warned = true
		l.opts.Logger.Warn("Memory limit nearly reached; memory buckets cannot grow until data is deleted, the limit is raised or max_mem is set",
			"limit_bytes", h.Limit, "stored_bytes", held, "other_bytes", b.overhead)
	case !refused && b.warned && b.recountAt.Load() > 0:
		b.warned = false
		l.opts.Logger.Info("Memory buckets can grow again")
	}
}
