package jetstream

import (
	"log/slog"
	"runtime"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// jobs runs work that a connection or a shard must not wait for. Each account has its own queues and workers, so one
// account can neither fill the queue of another nor occupy its workers (ADR 29).
type jobs struct {
	log   *slog.Logger
	done  chan struct{}
	group sync.WaitGroup

	mu       sync.RWMutex
	accounts map[string]*accountJobs
	closed   bool
}

// accountJobs are the queues of one account.
type accountJobs struct {
	gets     jobQueue // gets of one key, which are cheap
	requests jobQueue // API requests
	scans    jobQueue // reads by wildcard or in batches, whose cost grows with the stream
}

// Bounds of one queue. A job beyond them is refused.
const (
	jobsMax       = 16384
	jobBytesMax   = 64 << 20 // of the requests of queued jobs
	jobsPausedMax = 256      // paused jobs whose workers are replaced
	jobsFlushedBy = 64       // jobs whose answers are flushed together
)

// job sends its answers with the batch that it is given.
type job struct {
	run   func(*broker.Batch)
	bytes int
}

// jobQueue starts workers on demand, up to a limit, and keeps them.
type jobQueue struct {
	jobs  *jobs
	limit int // of workers that are not paused

	mu                    sync.Mutex
	wake                  sync.Cond
	queue                 []job
	head, bytes           int
	workers, idle, paused int
	closed                bool
}

func newJobs(log *slog.Logger) *jobs {
	return &jobs{log: log, done: make(chan struct{}), accounts: make(map[string]*accountJobs)}
}

// of returns the queues of an account.
func (j *jobs) of(account *broker.Account) *accountJobs {
	j.mu.RLock()
	a := j.accounts[account.Name()]
	j.mu.RUnlock()
	if a != nil {
		return a
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if a = j.accounts[account.Name()]; a == nil {
		a = new(accountJobs)
		procs := runtime.GOMAXPROCS(0)
		a.gets.init(j, max(4, procs))
		a.requests.init(j, max(2, procs/2))
		a.scans.init(j, max(1, procs/2))
		j.accounts[account.Name()] = a
	}
	return a
}

// close ends the workers and drops queued jobs.
func (j *jobs) close() {
	close(j.done)
	j.mu.Lock()
	j.closed = true
	for _, a := range j.accounts { // order: independent
		a.gets.close()
		a.requests.close()
		a.scans.close()
	}
	j.mu.Unlock()
	j.group.Wait()
}

func (q *jobQueue) init(j *jobs, limit int) {
	q.jobs, q.limit, q.closed, q.wake.L = j, limit, j.closed, &q.mu
}

func (q *jobQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.wake.Broadcast()
}

// do queues a job that holds that many bytes, and reports whether there was room.
func (q *jobQueue) do(bytes int, run func(*broker.Batch)) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if waiting := len(q.queue) - q.head; waiting >= jobsMax || waiting > 0 && q.bytes+bytes > jobBytesMax {
		return false
	}
	q.queue, q.bytes = append(q.queue, job{run, bytes}), q.bytes+bytes
	q.callWorker()
	return true
}

// callWorker wakes or starts a worker. The caller holds mu.
func (q *jobQueue) callWorker() {
	switch {
	case q.closed:
	case q.idle > 0:
		q.idle--
		q.wake.Signal()
	case q.workers < q.allowed():
		q.workers++
		q.jobs.group.Go(q.work)
	}
}

func (q *jobQueue) allowed() int { return q.limit + min(q.paused, jobsPausedMax) }

// pause lets a job wait for a slow client, and reports whether it may continue. Another worker takes its place
// meanwhile.
func (q *jobQueue) pause(d time.Duration) bool {
	q.mu.Lock()
	if q.paused++; q.head < len(q.queue) {
		q.callWorker()
	}
	q.mu.Unlock()
	defer func() {
		q.mu.Lock()
		q.paused--
		q.mu.Unlock()
	}()
	select {
	case <-q.jobs.done:
		return false
	case <-time.After(d):
		return true
	}
}

func (q *jobQueue) work() {
	var out broker.Batch
	for unflushed := 0; ; {
		run, retire := q.next(unflushed == 0)
		if run != nil {
			q.run(run, &out)
			unflushed++
		}
		if run == nil || unflushed == jobsFlushedBy {
			out.Flush()
			unflushed = 0
		}
		if retire {
			return
		}
	}
}

func (q *jobQueue) run(job func(*broker.Batch), out *broker.Batch) {
	defer panics.Contain(q.jobs.log, "job")
	job(out)
}

// next takes a job, waiting for one if wait is set. retire tells the worker to end.
func (q *jobQueue) next(wait bool) (run func(*broker.Batch), retire bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for {
		switch {
		case q.closed:
			return nil, true
		case q.workers > q.allowed(): // A pause has ended.
			if q.workers--; q.head < len(q.queue) {
				q.callWorker()
			}
			return nil, true
		case q.head < len(q.queue):
			return q.pop(), false
		case !wait:
			return nil, false
		}
		q.idle++
		q.wake.Wait()
	}
}

func (q *jobQueue) pop() func(*broker.Batch) {
	first := q.queue[q.head]
	q.queue[q.head], q.bytes = job{}, q.bytes-first.bytes
	if q.head++; q.head > len(q.queue)/2 {
		n := copy(q.queue, q.queue[q.head:])
		clear(q.queue[n:])
		q.queue, q.head = q.queue[:n], 0
	}
	return first.run
}
