package mirror

import (
	"container/list"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// An account can configure any number of sources, so an idle copier has no goroutine, and the copiers of an account
// share a few workers (ADR 29). A copier that has been woken by new messages runs as soon as a worker is free. Turns
// that only time causes, which are polls and retries, also wait for the account's budget.
//
//	ready --> running --> sleeping --> paced --> ready
//	             |            |
//	             +-> parked   +-> ready, when woken

const (
	pollsPerSecond   = 5000
	retriesPerSecond = 1000
	paceBurst        = time.Second           // unused budget accumulates for this long
	paceTick         = 20 * time.Millisecond // an exhausted budget releases its copiers in batches
	keyBytesPerTurn  = 256                   // a turn costs more if the source has many filters, which its key lists

	// promptRetries is how many consecutive retries count as polls, so that a brief failure does not queue behind the
	// sources that always fail.
	promptRetries = 2

	detachedMax = 4096 // turns of an account that wait, for each reason
)

// waitReason is why a turn blocks. Each reason has its own limit, so that silent origins in other domains do not stop
// the copying within the cluster.
type waitReason uint8

const (
	notWaiting waitReason = iota
	waitPage
	waitConsumer
	waitScan
	waitReasons
)

type taskState uint8

const (
	parked taskState = iota // until it is woken
	sleeping
	paced
	ready
	running
	finished
)

// task is the scheduling state of a copier. The scheduler's lock guards it.
type task struct {
	step func() next // runs one turn
	cost int         // of a paced turn

	state    taskState
	woken    bool // during the current turn
	urgent   bool // it was woken by something that also ends a retry delay
	retries  int  // consecutive
	extra    int  // next.cost of the last turn
	detached waitReason
	due      time.Time
	timer    *time.Timer
	queue    *list.List // that holds element
	element  *list.Element

	origin *audience // nil unless the origin is a stream of the same account
	seat   int       // index in origin.tasks
}

// next is when a task wants its next turn.
type next struct {
	kind  nextKind
	after time.Duration
	cost  int // in addition to the task's own
}

type nextKind uint8

const (
	nextPoll    nextKind = iota // after the delay, or when woken
	nextRetry                   // after the full delay, because new messages in the origin do not fix an error
	nextMissing                 // like nextRetry, but not before a stream with the origin's name exists
	nextNow
	nextWoken
	nextNever
)

// audience is the tasks that copy from the stream of one name, whether or not it exists.
type audience struct {
	name    string
	streams int // served under this name
	tasks   []*task
	any     atomic.Bool // tasks is not empty; lets other streams skip the lock
}

// pacer is a queue of tasks that are due, with a budget of turns.
type pacer struct {
	interval time.Duration // per unit of cost
	queue    list.List
	spent    time.Time // the budget is used up to this time
	armed    bool
}

// scheduler runs the copiers of one account.
type scheduler struct {
	workersMax int

	mu             sync.Mutex
	ready          list.List
	polls, retries pacer
	workers        int
	detached       [waitReasons]int
	origins        map[string]*audience
}

func newScheduler() *scheduler {
	return &scheduler{
		workersMax: max(2, runtime.GOMAXPROCS(0)/2), origins: make(map[string]*audience),
		polls: pacer{interval: time.Second / pollsPerSecond}, retries: pacer{interval: time.Second / retriesPerSecond},
	}
}

// add schedules the first turn of a task. origin is the name of a stream in the same account, or "".
func (s *scheduler) add(t *task, origin string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if origin == "" { // Its first turn creates a consumer, which involves other servers.
		t.extra = pollsPerSecond/retriesPerSecond - 1
		s.pace(t)
		return
	}
	a := s.audienceOf(origin)
	t.origin, t.seat, a.tasks = a, len(a.tasks), append(a.tasks, t)
	a.any.Store(true)
	s.makeReady(t)
}

func (s *scheduler) audienceOf(name string) *audience {
	a := s.origins[name]
	if a == nil {
		a = &audience{name: name}
		s.origins[name] = a
	}
	return a
}

func (s *scheduler) dropIfUnused(a *audience) {
	if a.streams == 0 && len(a.tasks) == 0 {
		delete(s.origins, a.name)
	}
}

// opened records that a stream is served, and wakes the tasks that have waited for it.
func (s *scheduler) opened(name string) *audience {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.audienceOf(name)
	a.streams++
	for _, t := range a.tasks {
		s.wakeLocked(t, true)
	}
	return a
}

// closed undoes opened.
func (s *scheduler) closed(a *audience) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a.streams--
	s.dropIfUnused(a)
}

// wakeAll wakes the tasks that copy from a stream.
func (s *scheduler) wakeAll(a *audience) {
	if !a.any.Load() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range a.tasks {
		s.wakeLocked(t, false)
	}
}

// wake gives a task another turn. Only an urgent wake-up ends the delay after an error.
func (s *scheduler) wake(t *task, urgent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wakeLocked(t, urgent)
}

func (s *scheduler) wakeLocked(t *task, urgent bool) {
	if urgent {
		t.retries = 0
	}
	switch {
	case t.state == running:
		t.woken, t.urgent = true, t.urgent || urgent
	case t.state < ready && t.retries == 0:
		s.makeReady(t)
	}
}

// move puts a task at the end of a queue, or in none if that is nil.
func (t *task) move(state taskState, to *list.List) {
	if t.state == sleeping {
		t.timer.Stop()
	}
	if t.queue != nil {
		t.queue.Remove(t.element)
	}
	t.state, t.queue, t.element = state, to, nil
	if to != nil {
		t.element = to.PushBack(t)
	}
}

func (s *scheduler) makeReady(t *task) {
	t.move(ready, &s.ready)
	s.startWorker()
}

func (s *scheduler) startWorker() {
	if s.workers < s.workersMax && s.ready.Len() > 0 {
		s.workers++
		go s.work() // It ends when no task is ready. Service.Close waits for the tasks.
	}
}

func (s *scheduler) work() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.ready.Len() > 0 {
		t := s.ready.Front().Value.(*task)
		t.move(running, nil)
		t.woken, t.urgent = false, false
		s.mu.Unlock()
		n := t.step()
		s.mu.Lock()
		reason := t.detached
		t.detached = notWaiting
		if reason == waitConsumer { // Creating a consumer is too expensive to be retried at the rate of polls.
			t.retries = max(t.retries, promptRetries)
		}
		s.schedule(t, n)
		if reason != notWaiting { // This goroutine no longer counts as a worker.
			s.detached[reason]--
			s.startWorker()
			return
		}
	}
	s.workers--
}

// detach lets the running turn of a task block without occupying a worker. It returns false if too many turns wait for
// that reason already.
func (s *scheduler) detach(t *task, reason waitReason) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case t.detached != notWaiting:
	case s.detached[reason] == detachedMax:
		return false
	default:
		t.detached = reason
		s.detached[reason]++
		s.workers--
		s.startWorker()
	}
	return true
}

// schedule plans the next turn of a task that has just had one.
func (s *scheduler) schedule(t *task, n next) {
	failed := n.kind == nextRetry || n.kind == nextMissing
	t.retries++
	if !failed || t.urgent {
		t.retries = 0
	}
	t.extra = n.cost
	switch {
	case n.kind == nextNever:
		s.finish(t)
	case n.kind == nextNow, t.woken && t.retries == 0:
		t.move(ready, &s.ready)
	case n.kind == nextWoken, n.kind == nextMissing && t.origin.streams == 0:
		t.move(parked, nil)
	case n.after == 0:
		s.pace(t)
	default:
		t.move(sleeping, nil)
		t.due = time.Now().Add(n.after)
		if t.timer == nil {
			t.timer = time.AfterFunc(n.after, func() { s.expired(t) })
		} else {
			t.timer.Reset(n.after)
		}
	}
}

func (s *scheduler) finish(t *task) {
	t.move(finished, nil)
	a := t.origin
	if a == nil {
		return
	}
	last := len(a.tasks) - 1
	a.tasks[t.seat], a.tasks[last].seat = a.tasks[last], t.seat
	a.tasks[last], a.tasks = nil, a.tasks[:last]
	a.any.Store(last > 0)
	s.dropIfUnused(a)
}

func (s *scheduler) expired(t *task) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.state == sleeping && !time.Now().Before(t.due) { // Otherwise the timer of an earlier sleep has fired.
		s.pace(t)
	}
}

// pace makes a task ready once the budget allows it.
func (s *scheduler) pace(t *task) {
	p := &s.polls
	if t.retries > promptRetries {
		p = &s.retries
	}
	t.move(paced, &p.queue)
	if !p.armed {
		s.release(p)
	}
}

// release makes as many tasks ready as the budget allows, and sets a timer for the others.
func (s *scheduler) release(p *pacer) {
	now := time.Now()
	if oldest := now.Add(-paceBurst); p.spent.Before(oldest) {
		p.spent = oldest
	}
	for p.queue.Len() > 0 && p.spent.Before(now) {
		t := p.queue.Front().Value.(*task)
		p.spent = p.spent.Add(time.Duration(t.cost+t.extra) * p.interval)
		s.makeReady(t)
	}
	p.armed = p.queue.Len() > 0
	if p.armed {
		time.AfterFunc(paceTick, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.release(p)
		})
	}
}
