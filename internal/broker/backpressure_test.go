package broker

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A message of this size is a quarter of the limit.
const quarterOfWork = workMax/4 - messageOverhead

func TestPublishersResumeInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q WorkQueue
		var work int64
		batches := make([]Batch, 7)
		for i := range batches {
			work = q.Add(&batches[i], quarterOfWork)
		}
		resumed := make(chan int, len(batches))
		for i := range slices.Backward(batches) {
			go func() {
				if batches[i].Throttle() {
					resumed <- i
				}
			}()
			synctest.Wait()
		}
		for want := 4; want < len(batches); want++ {
			time.Sleep(workStalledAfter * 3 / 4) // The last one waits for longer than that, but the queue moves.
			if len(resumed) != 0 {
				t.Fatalf("publisher %d resumed early", <-resumed)
			}
			q.Finish(work, true)
			if got := <-resumed; got != want {
				t.Fatalf("publisher %d resumed, want %d", got, want)
			}
		}
		if batches[6].Throttle() {
			t.Error("a publisher waits again without having published")
		}
	})
}

func TestStalledReceiverHoldsNoConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q WorkQueue
		var out Batch
		var work int64
		publish := func() time.Duration {
			began := time.Now()
			work = q.Add(&out, workMax)
			out.Throttle()
			return time.Since(began)
		}
		if waited := publish(); waited != workStalledAfter {
			t.Errorf("the first publish waited %s", waited)
		}
		q.Finish(work, false)
		if waited := publish(); waited != 0 {
			t.Errorf("after a timeout, a publish waited %s", waited)
		}
		q.Finish(work, true)
		if publish() == 0 {
			t.Error("no backpressure after the receiver has recovered")
		}
	})
}

func TestAccountLimitSpansQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		flooded, other := New().Account(GlobalAccount), New().Account(GlobalAccount)
		var out Batch
		var work int64
		queues := make([]WorkQueue, accountWorkMax/workMax*4)
		for i := range queues {
			queues[i].Account = flooded
			work = queues[i].Add(&out, quarterOfWork)
			if out.Throttle() {
				t.Fatalf("publish %d waited below the account's limit", i)
			}
		}
		unrelated := WorkQueue{Account: other}
		unrelated.Add(&out, quarterOfWork)
		if out.Throttle() {
			t.Fatal("a publisher of another account waited")
		}

		// Above the limit, a publisher waits for its own message, but not for the other queues.
		q := WorkQueue{Account: flooded}
		own, began := q.Add(&out, 1), time.Now()
		time.AfterFunc(time.Millisecond, func() { q.Finish(own, true) })
		out.Throttle()
		if time.Since(began) != time.Millisecond {
			t.Fatalf("the publisher waited %s for a message that took 1ms", time.Since(began))
		}

		queues[0].Finish(work, true)
		q.Add(&out, 1)
		if out.Throttle() {
			t.Fatal("a publisher waited after the account's backlog had shrunk")
		}
	})
}

// Many connections with one large message each never have more than the limit accepted at a time.
func TestLargeMessagesWaitTheirTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q WorkQueue
		accepted := make(chan int64, 100)
		for range cap(accepted) {
			go func() { accepted <- q.Add(&Batch{MayBlock: true}, 1<<20) }()
		}
		for range cap(accepted) {
			time.Sleep(holdStalledAfter / 2)
			if n := len(accepted); n == 0 || n<<20 > workHoldAbove {
				t.Fatalf("%d messages are accepted", n)
			}
			q.Finish(<-accepted, true)
		}
	})
}
