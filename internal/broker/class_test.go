package broker

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

func TestClassesThatAreDiscarded(t *testing.T) {
	for _, c := range []struct {
		class                Class
		byUnsubscribe, byEnd bool
	}{
		{ClassDirect, false, false}, {ClassPaced, false, false}, {ClassPacedListing, false, false},
		{ClassWatch, true, true}, {ClassWatchListing, true, true}, {ClassChunk, true, false},
	} {
		discards := func(end func(*Client)) (discarded bool) {
			synctest.Test(t, func(t *testing.T) {
				a := New().Account(GlobalAccount)
				s := connectSlow(t, a, mbit, "c")
				deliverAs(a, c.class, "c", 100, 2000)
				a.Publish(nil, "_INBOX.c", "$JS.FC.1", []byte("NATS/1.0 100 FlowControl Request\r\n\r\n"), nil)
				end(s.client)
				discarded = len(s.received("c")) < 101
				if n := a.broker.waiting.Load(); n != 0 || s.pending() != 0 {
					t.Errorf("class %d: %d bytes wait, and %d are counted", c.class, s.pending(), n)
				}
			})
			return discarded
		}
		byUnsubscribe := discards(func(c *Client) { c.Unsubscribe("c", 0) })
		byEnd := discards(func(c *Client) { c.Leave(func(*Msg, bool) {}) })
		if byUnsubscribe != c.byUnsubscribe || byEnd != c.byEnd || discards((*Client).Finish) {
			t.Errorf("class %d: discarded by UNSUB: %v, by Leave: %v", c.class, byUnsubscribe, byEnd)
		}
	}
}

func TestMessageThatSharesAWatchersLaneIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, mbit, "c")
		deliverValues(a, "c", 100, 2000)
		a.Publish(nil, "_INBOX.c", "", nil, []byte("plain"))
		s.client.FinishMoving()
		if got := s.received("c"); got[len(got)-1].text != "plain" {
			t.Error("the message was discarded")
		}
	})
}

func TestStopOfAWatcherDelaysNoReply(t *testing.T) {
	const replies = "AAAAAAAAAAAAAAAAAAAAAA.*"
	for _, drains := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a := New().Account(GlobalAccount)
			s := connectSlow(t, a, 10*mbit, replies, "w", "BBBBBBBBBBBBBBBBBBBBBB.*")
			s.client.out.limit = 64 << 20
			deliverValues(a, "w", 300, 100_000)
			time.Sleep(time.Second)
			s.client.Unsubscribe("BBBBBBBBBBBBBBBBBBBBBB.*", 0) // The end of a fetch.
			if drains {
				s.client.Unsubscribe(replies, 0)
			}
			s.client.Unsubscribe("w", 0)
			if took, n := s.ping(), len(s.received("w")); drains && n != 300 || !drains && took > 400*time.Millisecond {
				t.Errorf("drains is %v: %d values were sent, and a PONG takes %v", drains, n, took)
			}
		})
	}
}

func TestPythonsPongFollowsALaneThatItsUnsubscribeReleases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, mbit, "c")
		s.client.Bind(a, Identity{}, Traits{Lang: "python3"})
		deliverAs(a, ClassPaced, "c", 100, 2000)
		s.client.Pong(nil)
		s.client.Pong(nil)
		time.Sleep(time.Millisecond)
		s.client.Unsubscribe("c", 0)
		time.Sleep(pongDelay)
		synctest.Wait()
		if values, pongs := s.received("c"), s.received(""); len(values) != 100 || len(pongs) != 2 || pongs[0].at.Before(values[99].at) {
			t.Errorf("%d values, and the PONGs %v", len(values), pongs)
		}
	})
}

// list delivers a listing as a consumer does, and returns the longest pause between its messages.
func (s *slowSocket) list(t *testing.T, a *Account, sid string, n, size int, meanwhile func()) (longest time.Duration) {
	t.Helper()
	for i, sent := 0, 0; i < 10_000 && (sent < n || s.pending() > 0); i++ {
		if turn := min(n-1-sent, 1+10_000/size); sent < n && roomOf(a, "_INBOX."+sid, ListingAhead) > 0 {
			deliverAs(a, ClassWatchListing, sid, turn, size)
			sent += turn
			if sent == n-1 {
				deliverValues(a, sid, 1, size)
				sent++
			}
		}
		if i == 100 {
			meanwhile()
		}
		time.Sleep(5 * time.Millisecond)
	}
	got := s.received(sid)
	if len(got) != n {
		t.Fatalf("%d of %d messages arrived", len(got), n)
	}
	for i := 1; i < n; i++ {
		longest = max(longest, got[i].at.Sub(got[i-1].at))
	}
	return longest
}

func TestNothingCutsIntoAListing(t *testing.T) {
	sids := []string{"listing", "small"}
	for i := range 20 {
		sids = append(sids, strconv.Itoa(i))
	}
	for _, c := range []struct {
		name      string
		n, size   int
		meanwhile func(*Account)
	}{
		{"large value", 12_000, 100, func(a *Account) { deliverValues(a, "0", 1, 1_000_000) }},
		{"large value beside a history", 10, 200_000, func(a *Account) { deliverValues(a, "0", 1, 1_000_000) }},
		{"large history", 12_000, 100, func(a *Account) { deliverAs(a, ClassWatchListing, "0", 2, 1_000_000) }},
		{"large reply", 3000, 100, func(a *Account) { deliverAs(a, ClassDirect, "0", 1, 1_000_000) }},
		{"many watchers", 12_000, 100, func(a *Account) {
			for _, sid := range sids[2:] {
				deliverValues(a, sid, 2, 50_000)
			}
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := New().Account(GlobalAccount)
			s := connectSlow(t, a, 2*mbit, sids...)
			var changed time.Time
			pause := s.list(t, a, "listing", c.n, c.size, func() {
				c.meanwhile(a)
				changed = time.Now()
				deliverValues(a, "small", 1, 100)
			})
			if pause > time.Second {
				t.Errorf("%s: the listing paused for %v", c.name, pause)
			}
			time.Sleep(time.Minute)
			if got := s.received("small"); c.name != "large reply" && got[0].at.Sub(changed) > 2*time.Second {
				t.Errorf("%s: a small change took %v", c.name, got[0].at.Sub(changed))
			}
			if len(s.received("0")) == 0 || s.pending() != 0 {
				t.Errorf("%s: the other messages did not follow", c.name)
			}
		})
	}
}

func TestPongOvertakesAListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, 2*mbit, "listing")
		s.list(t, a, "listing", 12_000, 100, func() {
			if took := s.ping(); took > 350*time.Millisecond {
				t.Errorf("a PONG takes %v", took)
			}
		})
	})
}

func TestLargeValueWaitsOnlyBrieflyForAnIdleListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, 2*mbit, "listing", "w")
		deliverAs(a, ClassWatchListing, "listing", 10, 100)
		deliverValues(a, "w", 1, 1_000_000)
		time.Sleep(listingIdle / 2)
		early := len(s.received("w"))
		time.Sleep(listingIdle)
		if late := len(s.received("w")); early != 0 || late != 1 {
			t.Errorf("%d values were sent early, and %d in the end", early, late)
		}
	})
}

func TestShortListingIsFinishedBeforeItsClientMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := New().Account(GlobalAccount)
		s := connectSlow(t, a, 2*mbit, "listing")
		deliverAs(a, ClassWatchListing, "listing", 2999, 100)
		deliverValues(a, "listing", 50, 2000) // Its last message, and changes.
		s.client.FinishMoving()
		if n := len(s.received("listing")); n != 3000 {
			t.Errorf("%d messages were sent", n)
		}
	})
}
