package delivery

import (
	"sync"
	"sync/atomic"
	"time"
)

// Most of the cost of a delivery is the socket write, regardless of its size. So if a change wakes many watchers soon
// after the previous change, they are delayed briefly, and each socket write then carries several changes. The first
// change after an idle period is never delayed. See docs/dev/adr/0036-gathering-and-backpressure.md.
const (
	fanOutFrom       = 16                     // the number of watchers woken by one change from which they may be delayed
	fanOutPerWatcher = 200 * time.Microsecond // between two passes; over ten times the CPU time of a delivery
	fanOutPauseMax   = 10 * time.Millisecond
	fanOutEnough     = 32 // changes per watcher that make a write cheap enough; such a pass neither waits nor starts a pause
)

// fanOut limits how often changes are delivered to a stream's watchers, so that each round of socket writes (a pass)
// carries several changes. It is also the scheduler task that wakes the delayed watchers.
//
// A change in the last quarter of a pause ends the pause. A follower often receives changes in batches, and a batch
// that just missed a timer would wait for a whole pause on top of its own delay.
type fanOut struct {
	task

	holding atomic.Bool  // held is not empty
	changes atomic.Int64 // for push watchers since the last pass, counted once for each watcher

	mu        sync.Mutex
	notBefore int64    // earliest time of the next pass, by the scheduler's clock
	deadline  int64    // latest time of that pass
	held      []runner // marked as queued, so that further changes skip them, but not in the run queue yet
}

// hold is called for each change with the watchers that it has woken, and reports whether fanOut has taken them over.
// It does so if they are many and the previous pass was very recent.
func (f *fanOut) hold(s *scheduler, inline, others []runner) (taken bool) {
	woken := len(inline) + len(others)
	if woken < fanOutFrom && !f.holding.Load() {
		f.changes.Store(0)
		return false
	}
	now := s.clock.now()
	f.mu.Lock()
	defer f.mu.Unlock()
	switch due := now >= f.notBefore || f.enough(len(f.held)+woken); {
	case due && len(f.held) > 0:
		s.cancelTimer(f)
		f.release(s, now, woken, 0)
	case woken < fanOutFrom:
	case due:
		f.passed(now, woken)
	default:
		for _, list := range [...][]runner{inline, others} {
			for _, r := range list {
				if r.base().enqueue() {
					f.held = append(f.held, r)
				}
			}
		}
		f.holding.Store(len(f.held) > 0)
		s.wakeAt(f, f.deadline)
		return true
	}
	return false
}

func (f *fanOut) enough(watchers int) bool { return f.changes.Load() >= int64(fanOutEnough*watchers) }

// passed records that a pass to the given number of watchers has started, and schedules the next one. f.mu is held.
func (f *fanOut) passed(now int64, watchers int) {
	pause := int64(min(time.Duration(watchers)*fanOutPerWatcher, fanOutPauseMax))
	if f.enough(watchers) {
		pause = 0
	}
	f.changes.Store(0)
	f.notBefore, f.deadline = now+pause*3/4, now+pause
}

// release starts a pass to the held watchers, and to others that the caller wakes itself. awake is the number of
// workers that will look at the run queue without being woken. f.mu is held.
func (f *fanOut) release(s *scheduler, now int64, others, awake int) {
	f.passed(now, len(f.held)+others)
	s.requeue(f.held)
	s.mu.Lock()
	s.unlockAndCall((len(f.held)+takeMax-1)/takeMax - awake)
	clear(f.held)
	f.held = f.held[:0]
	f.holding.Store(false)
}

func (f *fanOut) run(w *worker) (again bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.held) > 0 {
		f.release(w.sched, w.sched.clock.now(), 0, 1)
	}
	return false
}
