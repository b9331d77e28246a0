package mirror

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// crowd is a scheduler whose tasks count their turns.
type crowd struct {
	*scheduler
	tasks   []*task
	stopped atomic.Bool
}

func newCrowd(t *testing.T) *crowd {
	c := &crowd{scheduler: newScheduler()}
	t.Cleanup(func() {
		c.stopped.Store(true)
		for _, one := range c.tasks {
			c.wake(one, true)
		}
		synctest.Wait()
		for name, a := range c.origins {
			if len(a.tasks) > 0 || a.streams == 0 {
				t.Errorf("%s is still registered, with %d tasks", name, len(a.tasks))
			}
		}
	})
	return c
}

func (c *crowd) start(origin string, turns *atomic.Int64, turn func(*task) next) {
	t := &task{cost: 1}
	t.step = func() next {
		if c.stopped.Load() {
			return next{kind: nextNever}
		}
		turns.Add(1)
		return turn(t)
	}
	c.tasks = append(c.tasks, t)
	c.add(t, origin)
}

func always(kind nextKind, after time.Duration) func(*task) next {
	return func(*task) next { return next{kind: kind, after: after} }
}

// during returns how much a counter grows in that time.
func during(d time.Duration, turns *atomic.Int64) int64 {
	synctest.Wait()
	before := turns.Load()
	time.Sleep(d)
	synctest.Wait()
	return turns.Load() - before
}

func TestMissingOriginsAreNotPolled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		var turns atomic.Int64
		for i := range 1000 {
			c.start(fmt.Sprint("N", i), &turns, always(nextMissing, copyRetry))
		}
		if n := during(time.Hour, &turns); n != 0 || turns.Load() != 1000 {
			t.Fatalf("%d turns in an hour, %d in total", n, turns.Load())
		}
		c.opened("N7")
		if n := during(copyRetry, &turns); n != 1 || turns.Load() != 1002 { // It retries until it finds the stream.
			t.Fatalf("%d turns after one origin appeared", turns.Load()-1000)
		}
	})
}

func TestPollsAndRetriesStayWithinTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		var polls, retries, busy atomic.Int64
		for range 2 * pollsPerSecond {
			c.start("", &polls, always(nextPoll, copyHeartbeat))
		}
		for range 2 * retriesPerSecond {
			c.start("", &retries, always(nextRetry, copyRetry))
		}
		origin := c.opened("O")
		c.start("O", &busy, always(nextPoll, copyHeartbeat))
		time.Sleep(time.Minute)
		for budget, turns := range map[int64]*atomic.Int64{pollsPerSecond: &polls, retriesPerSecond: &retries} {
			if n := during(time.Second, turns); n < budget*9/10 || n > budget*11/10 {
				t.Errorf("%d turns in a second, with a budget of %d", n, budget)
			}
		}
		before := busy.Load()
		c.wakeAll(origin)
		synctest.Wait()
		if busy.Load() != before+1 {
			t.Error("new messages wait for the budget")
		}
	})
}

func TestNewMessagesDoNotEndARetryDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		var turns atomic.Int64
		origin := c.opened("O")
		c.start("O", &turns, always(nextRetry, copyRetry))
		for range 10 {
			c.wakeAll(origin)
			synctest.Wait()
		}
		if turns.Load() != 1 || during(copyRetry, &turns) != 1 {
			t.Errorf("%d turns, want 2", turns.Load())
		}
	})
}

func TestWaitingTurnsAreBoundedAndOccupyNoWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		var turns, waiting atomic.Int64
		reply := make(chan struct{})
		defer close(reply)
		wait := func(reason waitReason) func(*task) next {
			return func(one *task) next {
				if c.detach(one, reason) {
					waiting.Add(1)
					<-reply
				}
				return next{kind: nextWoken}
			}
		}
		for range detachedMax + 10 {
			c.start("O", &turns, wait(waitConsumer))
		}
		c.start("O", &turns, wait(waitPage))
		synctest.Wait()
		if turns.Load() != detachedMax+11 || waiting.Load() != detachedMax+1 {
			t.Errorf("%d turns began, and %d wait", turns.Load(), waiting.Load())
		}
	})
}
