package delivery

import (
	"container/heap"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// The consumers of an account share a few workers. A consumer with work is in the run queue once. A worker takes it, runs
// one bounded turn, flushes, and requeues it if there is more. A consumer that waits for a message, an acknowledgement or
// a request is in no queue, and one that waits for a time is in the timer heap. An idle consumer therefore costs only its
// state. Each account has its own scheduler, so it never queues behind the consumers of another (ADR 29).

const (
	turnMsgsMax  = 256
	turnBytesMax = 256 << 10
	takeMax      = 16 // consumers a worker takes at a time and flushes together

	// A consumer pauses while one of its clients has this many unsent bytes.
	backlogMax = 4 << 20
	pauseMin   = 2 * time.Millisecond
	pauseMax   = 256 * time.Millisecond
)

// task is the scheduling state that every runner embeds.
type task struct {
	state atomic.Uint32
	timer timerSlot // guarded by the scheduler's timer lock
}

// The states of a task. A task that is woken while it runs runs once more.
const (
	taskIdle uint32 = iota
	taskQueued
	taskRunning
	taskAgain
)

// runner is a task with its work.
type runner interface {
	base() *task
	// run does a bounded amount of work and reports whether more is ready.
	run(w *worker) (again bool)
}

func (t *task) base() *task { return t }

// worker holds the buffers that a scheduler goroutine reuses.
type worker struct {
	sched *scheduler
	out   broker.Batch
	turn  consumer.Turn

	// view runs a turn of consumer and stores its result. The closure is created once to avoid an allocation per turn.
	view     func(storage.Reader)
	consumer *Consumer
	result   turnResult

	inline bool               // it runs on a shard's goroutine, so it takes only brief turns
	frozen *stream.FrozenView // with missed, the results of Consumer.detach for a turn that is not brief
	missed backlog
}

func newWorker(s *scheduler) *worker {
	w := &worker{sched: s}
	w.turn.MsgsMax, w.turn.Admit, w.turn.AdmitFrom = turnMsgsMax, w.admit, broker.ClaimMin
	w.view = func(r storage.Reader) { w.consumer.beginTurn(w, r) }
	return w
}

// scheduler runs the tasks of one account until it is closed. It starts workers on demand.
type scheduler struct {
	clock *clock // for timers and consumers
	log   *slog.Logger
	views viewBudgets // of the same account

	mu        sync.Mutex
	ready     sync.Cond
	queue     []runner // valid from head on
	head      int
	idle      int
	unstarted int // workers
	closed    bool

	timers struct {
		sync.Mutex
		heap   timerHeap
		armed  int64 // the time that runTimers waits for; 0: none
		change chan struct{}
	}
	spare sync.Pool // of workers, for runNow
	done  chan struct{}
	group sync.WaitGroup
}

func newScheduler(workers int, c *clock, log *slog.Logger) *scheduler {
	s := &scheduler{clock: c, log: log, unstarted: workers, done: make(chan struct{})}
	s.ready.L = &s.mu
	s.timers.change = make(chan struct{}, 1)
	s.spare.New = func() any { return newWorker(s) }
	s.group.Go(s.runTimers)
	return s
}

// close stops the workers and waits for them.
func (s *scheduler) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.ready.Broadcast()
	close(s.done)
	s.group.Wait()
}

// wake makes the task run soon, at least once after this call began.
func (s *scheduler) wake(r runner) {
	if !r.base().enqueue() {
		return
	}
	s.mu.Lock()
	s.push(r)
	s.unlockAndCall(1)
}

// wakeAll wakes many tasks with one lock acquisition.
func (s *scheduler) wakeAll(list []runner) {
	s.mu.Lock()
	pushed := 0
	for _, r := range list {
		if r.base().enqueue() {
			s.push(r)
			pushed++
		}
	}
	s.unlockAndCall((pushed + takeMax - 1) / takeMax)
}

// unlockAndCall releases mu and wakes or starts up to n workers.
func (s *scheduler) unlockAndCall(n int) {
	idle := min(n, s.idle)
	for ; n > idle && s.unstarted > 0 && !s.closed; n-- {
		s.unstarted--
		s.group.Go(s.work)
	}
	s.mu.Unlock()
	for range idle {
		s.ready.Signal()
	}
}

// enqueue marks an idle task as queued. It returns false if the task is already queued, or is running and will run
// again.
func (t *task) enqueue() bool {
	for {
		switch state := t.state.Load(); state {
		case taskIdle:
			if t.state.CompareAndSwap(taskIdle, taskQueued) {
				return true
			}
		case taskRunning:
			if t.state.CompareAndSwap(taskRunning, taskAgain) {
				return false
			}
		default:
			return false
		}
	}
}

func (s *scheduler) push(r runner) {
	if s.head > 64 && s.head*2 > len(s.queue) {
		n := copy(s.queue, s.queue[s.head:])
		clear(s.queue[n:])
		s.queue, s.head = s.queue[:n], 0
	}
	s.queue = append(s.queue, r)
}

// take waits for queued tasks and returns a batch of them, or nil once the scheduler is closed.
func (s *scheduler) take(into []runner) []runner {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.head == len(s.queue) && !s.closed {
		s.idle++
		s.ready.Wait()
		s.idle--
	}
	if s.closed {
		return nil
	}
	n := min(takeMax, len(s.queue)-s.head)
	into = append(into[:0], s.queue[s.head:s.head+n]...)
	clear(s.queue[s.head : s.head+n])
	s.head += n
	if s.head == len(s.queue) {
		s.queue, s.head = s.queue[:0], 0
	}
	return into
}

// work is the loop of one worker.
func (s *scheduler) work() {
	w := newWorker(s)
	var list, again []runner
	for {
		if list = s.take(list); list == nil {
			return
		}
		again = again[:0]
		for _, r := range list {
			r.base().state.Store(taskRunning)
			if w.do(r) {
				again = append(again, r)
			}
		}
		w.out.Flush()
		clear(list)
		s.requeue(again)
		clear(again)
	}
}

// do runs a task that is marked as running. If the task must run again, do marks it as queued and returns true.
func (w *worker) do(r runner) (again bool) {
	t := r.base()
	if !r.run(w) && t.state.CompareAndSwap(taskRunning, taskIdle) {
		return false
	}
	t.state.Store(taskQueued)
	return true
}

// runNow runs idle tasks on the caller's goroutine and wakes the others.
func (s *scheduler) runNow(list []runner) {
	w := s.spare.Get().(*worker)
	w.inline = true
	var again []runner
	for _, r := range list {
		if t := r.base(); !t.state.CompareAndSwap(taskIdle, taskRunning) {
			s.wake(r)
		} else if w.do(r) {
			again = append(again, r)
		}
	}
	w.out.Flush()
	s.spare.Put(w)
	if len(again) > 0 {
		s.requeue(again)
		s.mu.Lock()
		s.unlockAndCall(1)
	}
}

func (s *scheduler) requeue(list []runner) {
	if len(list) == 0 {
		return
	}
	s.mu.Lock()
	for _, r := range list {
		s.push(r)
	}
	s.mu.Unlock()
}

// timerSlot is the position of a task in the timer heap.
type timerSlot struct {
	at    int64 // by the scheduler's clock; 0: not in the heap
	index int
}

// wakeAt makes the task run no later than the given time. A task has one timer, and the earlier time wins, because a
// task sets its timer again whenever it runs.
func (s *scheduler) wakeAt(r runner, at int64) {
	s.timers.Lock()
	defer s.timers.Unlock()
	slot := &r.base().timer
	switch {
	case slot.at == 0:
		slot.at = at
		heap.Push(&s.timers.heap, r)
	case slot.at <= at:
		return
	default:
		slot.at = at
		heap.Fix(&s.timers.heap, slot.index)
	}
	if s.timers.armed == 0 || at < s.timers.armed {
		loop.Wake(s.timers.change)
	}
}

// cancelTimer cancels the task's timer.
func (s *scheduler) cancelTimer(r runner) {
	s.timers.Lock()
	defer s.timers.Unlock()
	if slot := &r.base().timer; slot.at != 0 {
		heap.Remove(&s.timers.heap, slot.index)
		slot.at = 0
	}
}

// runTimers wakes the tasks that are due.
func (s *scheduler) runTimers() {
	clock := time.NewTimer(time.Hour)
	defer clock.Stop()
	var due []runner
	for {
		var next time.Duration
		due, next = s.expired(due[:0], s.clock.now())
		if len(due) > 0 {
			s.wakeAll(due)
			clear(due)
		}
		clock.Reset(next)
		select {
		case <-clock.C:
		case <-s.timers.change:
		case <-s.done:
			return
		}
	}
}

// expired removes the due tasks from the heap and returns them with the time until the next one.
func (s *scheduler) expired(due []runner, now int64) ([]runner, time.Duration) {
	s.timers.Lock()
	defer s.timers.Unlock()
	h := &s.timers.heap
	for h.Len() > 0 && (*h)[0].base().timer.at <= now {
		r := heap.Pop(h).(runner)
		r.base().timer.at = 0
		due = append(due, r)
	}
	s.timers.armed = 0
	if h.Len() == 0 {
		return due, time.Hour
	}
	s.timers.armed = (*h)[0].base().timer.at
	return due, time.Duration(s.timers.armed - now)
}

type timerHeap []runner

func (h timerHeap) Len() int           { return len(h) }
func (h timerHeap) Less(i, j int) bool { return h[i].base().timer.at < h[j].base().timer.at }
func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].base().timer.index, h[j].base().timer.index = i, j
}
func (h *timerHeap) Push(x any) {
	r := x.(runner)
	r.base().timer.index = len(*h)
	*h = append(*h, r)
}
func (h *timerHeap) Pop() any {
	old := *h
	r := old[len(old)-1]
	old[len(old)-1] = nil
	*h = old[:len(old)-1]
	return r
}

// job is a task that runs once, for work that must not run on the caller's goroutine.
type job struct {
	task
	fn func(w *worker)
}

func (j *job) run(w *worker) bool {
	defer panics.Contain(w.sched.log, "delivery job")
	j.fn(w)
	return false
}

// do runs fn on a worker soon.
func (s *scheduler) do(fn func(w *worker)) { s.wake(&job{fn: fn}) }
