package broker

import (
	"math"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

const testWaitingMax = 4 << 20

func TestWaitingDeliveriesHaveOneBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const watchers, values, size = 30, 50, 100_000
		b := New()
		b.WaitingMax = testWaitingMax
		var sockets []*slowSocket
		for i := range watchers {
			sockets = append(sockets, connectSlow(t, b.Account(strconv.Itoa(i)), 10*mbit, "w"))
		}
		began, sent := time.Now(), make([]int, watchers)
		for range 200 {
			total := 0
			for i, s := range sockets {
				for a := s.client.Account(); sent[i] < values && roomOf(a, "_INBOX.w", math.MaxInt) > 0; sent[i]++ {
					deliverValues(a, "w", 1, size)
				}
				total += s.pending()
			}
			if total > testWaitingMax+watchers*size {
				t.Fatalf("%d bytes wait", total)
			}
			time.Sleep(50 * time.Millisecond)
		}
		for i, s := range sockets {
			if got := s.received("w"); len(got) != values || got[values-1].at.Sub(began) > 4400*time.Millisecond {
				t.Fatalf("watcher %d received %d values, or its link was idle", i, len(got))
			}
		}
		if n := b.waiting.Load(); n != 0 {
			t.Errorf("%d bytes are still counted", n)
		}
	})
}

// crowd fills the server's bound with the lane of a client that hardly reads.
func crowd(t *testing.T, a *Account) *slowSocket {
	t.Helper()
	a.broker.WaitingMax = testWaitingMax
	s := connectSlow(t, a, mbit/10, "lagging", "beside")
	if n := s.fill(a, "lagging", math.MaxInt); n > testWaitingMax+200_000 || !a.broker.Crowded() {
		t.Fatalf("%d bytes wait", n)
	}
	return s
}

func TestWatcherThatKeepsUpIsNotHeldBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		slow := crowd(t, a)
		if roomOf(a, "_INBOX.beside", math.MaxInt) == 0 {
			t.Error("a watcher without a backlog waits for another one on its connection")
		}
		fast := connectSlow(t, a, 1000*mbit, "fast")
		for i := range 100 {
			if roomOf(a, "_INBOX.fast", math.MaxInt) == 0 {
				t.Fatalf("change %d is held back", i)
			}
			deliverValues(a, "fast", 1, 100_000)
			time.Sleep(time.Millisecond)
		}
		if n := len(fast.received("fast")); n != 100 || !a.broker.Crowded() {
			t.Errorf("%d changes arrived; crowded: %v", n, a.broker.Crowded())
		}
		slow.client.Kill()
		if n := a.broker.waiting.Load(); n != 0 {
			t.Errorf("%d bytes are counted after the connection has ended", n)
		}
	})
}

func TestRemoteWatcherWaitsBeyondTheBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := routedAccounts()
		crowd(t, near)
		s := connectSlow(t, near, 10*mbit, "w")
		for i, sent := 0, 0; i < 5000 && sent < 50; i++ {
			if roomOf(far, "_INBOX.w", math.MaxInt) > 0 {
				deliverValues(far, "w", 1, 100_000)
				sent++
			}
			time.Sleep(time.Millisecond)
			if s.pending() > 550_000 {
				t.Fatalf("%d bytes wait", s.pending())
			}
		}
		time.Sleep(time.Second)
		if n := len(s.received("w")); n != 50 {
			t.Errorf("%d of 50 values arrived", n)
		}
	})
}

func TestLaneThatCannotBeDiscardedPausesItsRemoteConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := routedAccounts()
		connectSlow(t, near, 10*mbit, "plain", "watcher")
		deliverAs(far, ClassPaced, "plain", 20, 100_000)
		deliverAs(far, ClassWatch, "watcher", 20, 100_000)
		synctest.Wait()
		if roomOf(far, "_INBOX.plain", 0) != 0 || roomOf(far, "_INBOX.watcher", 0) == 0 {
			t.Error("only the plain consumer must wait")
		}
	})
}
