package tenant

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// Bounds of one queue. A job beyond them is refused.
const (
	jobsMax       = 16384
	jobBytesMax   = 64 << 20 // of the requests of queued jobs
	jobsPausedMax = 4096     // paused jobs whose workers are replaced
	jobsFlushedBy = 64       // jobs whose answers are flushed together
	jobOverhead   = 512      // the memory of a job beyond its request

	bypassesPerWorker = 4
)

// job sends its answers with the batch that it is given.
type job struct {
	run   func(*broker.Batch)
	bytes int
	count int // how many jobs it counts as
}

// Queue is a bounded job queue for work that must not block a connection's reader or a shard. It starts workers on
// demand, up to a limit. Idle workers stay until the account is released.
type Queue struct {
	registry *Registry
	limit    int             // the maximum number of workers, not counting paused ones
	memory   *budget.Counter // bounds the queues of all accounts; may be nil

	bypassing atomic.Int32

	mu                    sync.Mutex
	wake                  sync.Cond
	queue                 []job
	head, count, bytes    int
	workers, idle, paused int
	state                 queueState
}

type queueState uint8

const (
	open     queueState = iota
	draining            // jobs still run, but idle workers exit
	closed              // no job runs
)

func (q *Queue) init(r *Registry, limit int) {
	q.registry, q.limit, q.wake.L = r, limit, &q.mu
	if r.closed {
		q.state = closed
	}
}

func (q *Queue) end(to queueState) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.state, q.idle = to, 0
	q.wake.Broadcast()
}

// Do queues a job, and reports whether the queue had room for it. bytes is the memory that the job holds while it
// waits.
func (q *Queue) Do(bytes int, run func(*broker.Batch)) bool { return q.DoMany(1, bytes, run) }

// DoMany is Do for a job that answers several requests, and counts as that many jobs.
func (q *Queue) DoMany(count, bytes int, run func(*broker.Batch)) bool {
	return q.add(count, bytes, run, false)
}

// DoFirst is Do for a job that precedes the queued ones.
func (q *Queue) DoFirst(bytes int, run func(*broker.Batch)) bool { return q.add(1, bytes, run, true) }

func (q *Queue) add(count, bytes int, run func(*broker.Batch), first bool) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.count+count > jobsMax || q.count > 0 && q.bytes+bytes > jobBytesMax {
		return false
	}
	if !q.memory.Fits(jobMemory(q.count, q.bytes), jobMemory(count, bytes)) {
		return false
	}
	q.memory.Add(jobMemory(count, bytes))
	if first {
		q.queue = slices.Insert(q.queue, q.head, job{run, bytes, count})
	} else {
		q.queue = append(q.queue, job{run, bytes, count})
	}
	q.count, q.bytes = q.count+count, q.bytes+bytes
	q.callWorker()
	return true
}

// Bypass reports whether the caller may run a job itself, and then call EndBypass. Only a few may at a time, because each
// can have loaded a large value when the scheduler or the disk holds it up.
func (q *Queue) Bypass() bool {
	if int(q.bypassing.Add(1)) <= bypassesPerWorker*q.limit {
		return true
	}
	q.EndBypass()
	return false
}

// EndBypass ends a successful call of Bypass.
func (q *Queue) EndBypass() { q.bypassing.Add(-1) }

func jobMemory(count, bytes int) int64 { return int64(count*jobOverhead + bytes) }

// Len returns the number of jobs that wait for a worker.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.count
}

// callWorker wakes or starts a worker. The caller holds mu.
func (q *Queue) callWorker() {
	switch {
	case q.state == closed:
	case q.idle > 0:
		q.idle--
		q.wake.Signal()
	case q.workers < q.allowed():
		q.workers++
		q.registry.group.Go(q.work)
	}
}

func (q *Queue) allowed() int { return q.limit + min(q.paused, jobsPausedMax) }

// Pause blocks the calling job for d while it waits for a slow client, and lets another worker run in its place. It
// returns false if the server is shutting down.
func (q *Queue) Pause(d time.Duration) bool {
	q.mu.Lock()
	q.paused++
	if q.head < len(q.queue) {
		q.callWorker()
	}
	q.mu.Unlock()
	defer func() {
		q.mu.Lock()
		q.paused--
		q.mu.Unlock()
	}()
	select {
	case <-q.registry.done:
		return false
	case <-time.After(d):
		return true
	}
}

func (q *Queue) work() {
	var out broker.Batch
	for unflushed := 0; ; {
		j, retire := q.next(unflushed == 0)
		if j.run != nil {
			q.run(j.run, &out)
			unflushed += j.count
		}
		if j.run == nil || unflushed >= jobsFlushedBy {
			out.Flush()
			unflushed = 0
		}
		if retire {
			return
		}
	}
}

func (q *Queue) run(job func(*broker.Batch), out *broker.Batch) {
	defer panics.Contain(q.registry.log, "job")
	job(out)
}

// next takes a job, waiting for one if wait is set. retire tells the worker to end.
func (q *Queue) next(wait bool) (j job, retire bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for {
		switch {
		case q.state == closed:
			return job{}, true
		case q.workers > q.allowed(): // A pause has ended.
			q.workers--
			if q.head < len(q.queue) {
				q.callWorker()
			}
			return job{}, true
		case q.head < len(q.queue):
			return q.pop(), false
		case q.state == draining:
			q.workers--
			return job{}, true
		case !wait:
			return job{}, false
		}
		q.idle++
		q.wake.Wait()
	}
}

func (q *Queue) pop() job {
	first := q.queue[q.head]
	q.queue[q.head], q.count, q.bytes = job{}, q.count-first.count, q.bytes-first.bytes
	q.memory.Add(-jobMemory(first.count, first.bytes))
	q.head++
	if q.head > len(q.queue)/2 {
		n := copy(q.queue, q.queue[q.head:])
		clear(q.queue[n:])
		q.queue, q.head = q.queue[:n], 0
	}
	return first
}
