package broker

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// workMax is the unfinished work beyond which publishers are slowed down: about 7,000 small messages, or 8 MiB of large
	// ones. That keeps a stream busy across regions, and is processed in a fraction of a second.
	workMax = 8 << 20

	// messageOverhead is about the memory that a message in flight uses beyond its own bytes.
	messageOverhead = 1 << 10

	// workStalledAfter is how long publishers wait for a receiver that finishes nothing.
	workStalledAfter = 500 * time.Millisecond
)

// WorkQueue applies backpressure for an internal subscription that finishes its messages later, in about the order of
// their arrival. While too much is unfinished, the connections that add to it are not read, so the excess stays in the
// clients and costs the server neither memory nor CPU time.
//
// A connection waits only for messages that arrived before its own. Connections therefore resume in order, and a client
// that waits for each reply is not delayed. If the receiver stalls, as a stream without a leader does, nobody waits,
// because the connections also carry other traffic; the receiver's own limits apply then.
//
// The zero value is ready for use by any goroutine.
type WorkQueue struct {
	added, finished atomic.Int64
	stalled         atomic.Bool
	wakeAt          atomic.Int64 // the position of the first waiter; 0 if there is none

	mu      sync.Mutex
	waiters []workWaiter // by position
}

type workWaiter struct {
	position int64 // of finished
	resume   chan struct{}
}

// throttle is what the owner of a Batch has to wait for.
type throttle struct {
	queue    *WorkQueue
	position int64
}

// Add counts a message of the given size that was published with out. The caller must pass the result to Finish.
func (q *WorkQueue) Add(out *Batch, bytes int) (work int64) {
	work = int64(bytes) + messageOverhead
	if position := q.added.Add(work) - workMax; position > q.finished.Load() && out != nil {
		out.throttle = throttle{q, position}
	}
	return work
}

// Finish ends the work that Add has counted. processed is false if the message was dropped or timed out.
func (q *WorkQueue) Finish(work int64, processed bool) {
	finished := q.finished.Add(work)
	if processed && q.stalled.Load() {
		q.stalled.Store(false)
	}
	if at := q.wakeAt.Load(); at != 0 && at <= finished {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.resumeDue()
	}
}

// resumeDue resumes the waiters whose position has been reached. q.mu is held.
func (q *WorkQueue) resumeDue() {
	for ; len(q.waiters) > 0; q.waiters = q.waiters[1:] {
		first := q.waiters[0]
		q.wakeAt.Store(first.position) // Before the load, so that a concurrent Finish sees the waiter or is seen here.
		if first.position > q.finished.Load() {
			return
		}
		close(first.resume)
	}
	q.waiters = nil
	q.wakeAt.Store(0)
}

// Throttle waits while the messages that were published with the batch are too far back in a WorkQueue, and reports whether
// it waited. Only the reader of a client connection calls it, between two reads.
func (o *Batch) Throttle() (waited bool) {
	q, position := o.throttle.queue, o.throttle.position
	o.throttle = throttle{}
	if q == nil || q.stalled.Load() || position <= q.finished.Load() {
		return false
	}
	resume := make(chan struct{})
	q.mu.Lock()
	i := sort.Search(len(q.waiters), func(i int) bool { return q.waiters[i].position > position })
	q.waiters = slices.Insert(q.waiters, i, workWaiter{position, resume})
	q.resumeDue()
	q.mu.Unlock()

	check := time.NewTicker(workStalledAfter)
	defer check.Stop()
	for {
		before := q.finished.Load()
		select {
		case <-resume:
			return true
		case <-check.C:
		}
		if q.finished.Load() == before {
			q.stalled.Store(true)
			return true
		}
	}
}
