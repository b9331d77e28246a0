package broker

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// workMax is the amount of unfinished work, in bytes, above which publishers are throttled: about 7,000 small
	// messages, or 8 MiB of large ones. That is enough to keep a cross-region stream busy, yet is processed in a
	// fraction of a second.
	workMax = 8 << 20

	// workHoldAbove is the amount of unfinished work above which Add blocks before it accepts a message. Throttling
	// takes effect only after a message is accepted, so many connections with one large message each could still
	// overflow the receiver's queue. That queue has room for workHoldAbove from each of five servers.
	workHoldAbove = 12 << 20

	// holdStalledAfter is how long Add blocks if the receiver processes no message at all. It outlasts an election or a
	// slow fsync, because releasing all blocked messages at once would make the receiver refuse most of them.
	holdStalledAfter = 5 * time.Second

	// accountWorkMax bounds the bytes of unprocessed messages across all queues of an account. Above it, each publisher
	// is paused until its own messages have been processed. With only the per-stream limit (workMax), an account with
	// many streams could exhaust memory and saturate the links between servers.
	accountWorkMax = 2 * workMax

	// messageOverhead estimates the memory that a message in flight uses beyond its own bytes.
	messageOverhead = 1 << 10

	// workStalledAfter is how long throttled publishers wait if the receiver finishes no message at all. The receiver
	// then counts as stalled, and the publishers resume.
	workStalledAfter = 500 * time.Millisecond
)

// WorkQueue applies backpressure to the publishers of an internal subscription that processes messages asynchronously,
// in roughly their order of arrival. While too much work is unfinished, the server stops reading from the connections
// that add to it. The backlog then stays in the clients and costs the server neither memory nor CPU time.
//
// Paused connections resume in order as the backlog drains. A client that waits for each reply is not delayed, because
// its connection resumes by the time its own message is processed.
//
// If the receiver stalls, as a stream without a leader does, throttling stops, because the connections also carry other
// traffic. The receiver's own limits apply then.
//
// The zero value is ready for use by any goroutine.
type WorkQueue struct {
	Account *Account // if not nil, whose limit applies too; set before first use

	added, finished atomic.Int64
	dropped         atomic.Int64 // the part of finished that was dropped or timed out
	stalled         atomic.Bool
	holdStalled     atomic.Bool
	wakeAt          atomic.Int64 // the position of the first waiter; 0 if there is none

	mu      sync.Mutex
	waiters []workWaiter // by position
}

type workWaiter struct {
	position int64 // resume when WorkQueue.finished reaches this value
	resume   chan struct{}
}

// throttle records how long a publisher must pause: until the queue has finished position bytes of work in total.
type throttle struct {
	queue    *WorkQueue
	position int64
}

// Add counts a message of the given size as unfinished work. If the backlog is too large, the publisher pauses at its
// next call to out.Throttle. If it is far too large and out.MayBlock is set, Add itself waits, so the caller must hold
// no lock. The caller must pass the result to Finish.
func (q *WorkQueue) Add(out *Batch, bytes int) (work int64) {
	work = int64(bytes) + messageOverhead
	position := q.added.Add(work)
	if turn := position - max(work, q.scaled(workHoldAbove)); turn > q.finished.Load() && out != nil && out.MayBlock && !q.holdStalled.Load() {
		out.Flush()
		if !q.await(turn, holdStalledAfter, q.processed) {
			q.holdStalled.Store(true)
		}
	}
	if q.Account == nil || q.Account.work.Add(work) <= q.scaled(accountWorkMax) {
		position -= q.scaled(workMax)
	}
	if position > q.finished.Load() && out != nil {
		out.throttle = throttle{q, position}
	}
	return work
}

// scaled reduces a bound if the server's share for writes is below four times workHoldAbove.
func (q *WorkQueue) scaled(bound int64) int64 {
	const full = 4 * workHoldAbove
	if q.Account == nil || q.Account.broker.Budget.Writes >= full {
		return bound
	}
	return bound * q.Account.broker.Budget.Writes / full
}

// Finish marks the work that Add returned as finished. processed is false if the message was dropped or timed out.
func (q *WorkQueue) Finish(work int64, processed bool) {
	if q.Account != nil {
		q.Account.work.Add(-work)
	}
	if !processed {
		q.dropped.Add(work)
	}
	finished := q.finished.Add(work)
	if processed && (q.stalled.Load() || q.holdStalled.Load()) {
		q.stalled.Store(false)
		q.holdStalled.Store(false)
	}
	if at := q.wakeAt.Load(); at != 0 && at <= finished {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.resumeDue()
	}
}

func (q *WorkQueue) processed() int64 { return q.finished.Load() - q.dropped.Load() }

// resumeDue resumes each throttled publisher whose awaited work has finished. The caller holds q.mu.
func (q *WorkQueue) resumeDue() {
	for ; len(q.waiters) > 0; q.waiters = q.waiters[1:] {
		first := q.waiters[0]
		// Store wakeAt before loading finished, so that no wakeup is lost: either a concurrent Finish sees this waiter,
		// or the load below sees the progress of that Finish.
		q.wakeAt.Store(first.position)
		if first.position > q.finished.Load() {
			return
		}
		close(first.resume)
	}
	q.waiters = nil
	q.wakeAt.Store(0)
}

// Throttle pauses a publisher whose messages in this batch joined an overloaded WorkQueue, until enough of the backlog
// has drained. It reports whether it blocked. Only a client connection's reader goroutine calls it, between two socket
// reads.
func (o *Batch) Throttle() (waited bool) {
	q, position := o.throttle.queue, o.throttle.position
	o.throttle = throttle{}
	if q == nil || q.stalled.Load() || position <= q.finished.Load() {
		return false
	}
	if !q.await(position, workStalledAfter, q.finished.Load) {
		q.stalled.Store(true)
	}
	return true
}

// await blocks until the queue has finished position bytes of work in total. It gives up and returns false if the
// progress counter does not advance during one period of patience.
func (q *WorkQueue) await(position int64, patience time.Duration, progress func() int64) bool {
	resume := make(chan struct{})
	q.mu.Lock()
	i := sort.Search(len(q.waiters), func(i int) bool { return q.waiters[i].position > position })
	q.waiters = slices.Insert(q.waiters, i, workWaiter{position, resume})
	q.resumeDue()
	q.mu.Unlock()

	check := time.NewTicker(patience)
	defer check.Stop()
	for {
		before := progress()
		select {
		case <-resume:
			return true
		case <-check.C:
		}
		if progress() <= before {
			return false
		}
	}
}
