package delivery

import (
	"sync"
	"time"
)

// Most of the cost of a delivery is the socket write, whatever it carries. When a change wakes many watchers soon after
// the previous one, they are therefore held back briefly, and each write carries several changes. The first change after
// a quiet period is never delayed. See docs/adr/0036-gathering-and-backpressure.md.
const (
	fanOutFrom       = 16                     // watchers woken by one change
	fanOutPerWatcher = 200 * time.Microsecond // between two passes; over ten times the CPU time of a delivery
	fanOutPauseMax   = 8 * time.Millisecond
)

// fanOut paces the passes over the watchers of one stream. It is the task that releases the held watchers.
type fanOut struct {
	task

	mu        sync.Mutex
	notBefore int64    // of the next pass, by the scheduler's clock
	held      []runner // marked as queued, so that further changes skip them, but not in the run queue yet
}

// hold takes the woken watchers if their pass is not due yet, and reports whether it did.
func (f *fanOut) hold(s *scheduler, inline, others []runner) bool {
	woken := len(inline) + len(others)
	if woken < fanOutFrom {
		return false
	}
	now := s.clock.now()
	f.mu.Lock()
	defer f.mu.Unlock()
	if now >= f.notBefore {
		f.passed(now, woken)
		return false
	}
	for _, list := range [...][]runner{inline, others} {
		for _, r := range list {
			if r.base().enqueue() {
				f.held = append(f.held, r)
			}
		}
	}
	s.wakeAt(f, f.notBefore)
	return true
}

// passed records that a pass over some watchers starts. f.mu is held.
func (f *fanOut) passed(now int64, watchers int) {
	f.notBefore = now + int64(min(time.Duration(watchers)*fanOutPerWatcher, fanOutPauseMax))
}

func (f *fanOut) run(w *worker) (again bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := w.sched
	f.passed(s.clock.now(), len(f.held))
	s.requeue(f.held)
	s.mu.Lock()
	s.unlockAndCall((len(f.held) - 1) / takeMax) // This worker takes the first ones.
	clear(f.held)
	f.held = f.held[:0]
	return false
}
