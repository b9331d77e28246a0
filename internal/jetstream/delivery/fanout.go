package delivery

import (
	"sync"
	"time"
)

// Most of the cost of a delivery is the socket write, regardless of its size. So if a change wakes many watchers soon
// after the previous change, they are delayed briefly, and each socket write then carries several changes. The first
// change after an idle period is never delayed. See docs/adr/0036-gathering-and-backpressure.md.
const (
	fanOutFrom       = 16                     // the number of watchers woken by one change from which they may be delayed
	fanOutPerWatcher = 200 * time.Microsecond // between two passes; over ten times the CPU time of a delivery
	fanOutPauseMax   = 10 * time.Millisecond
)

// fanOut limits how often changes are delivered to a stream's watchers, so that each round of socket writes (a pass)
// carries several changes. It is also the scheduler task that wakes the delayed watchers.
type fanOut struct {
	task

	mu        sync.Mutex
	notBefore int64    // earliest time of the next pass, by the scheduler's clock
	held      []runner // marked as queued, so that further changes skip them, but not in the run queue yet
}

// hold delays the watchers that a change has woken, if the previous round of deliveries was very recent. The next round
// can then send several changes in one socket write. hold reports whether it delayed the watchers.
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

// passed records that a round of deliveries to the given number of watchers has started, and sets the earliest time for
// the next round. f.mu is held.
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
	s.unlockAndCall((len(f.held) - 1) / takeMax) // Wake extra workers; this worker runs the first batch of watchers.
	clear(f.held)
	f.held = f.held[:0]
	return false
}
