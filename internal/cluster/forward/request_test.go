package forward

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
)

// Just after a server starts, its peers may be unable to send it replies. A read is then retried before the client times
// out.
func TestReadsAreAskedForAgain(t *testing.T) {
	now := time.Now()
	q := &Request{Reads: true, Until: now.Add(LeaderTimeout + ReadRetryAfter)}
	first := q.timeout(now)
	second := q.timeout(now.Add(first))
	const client = 5 * time.Second
	if first < time.Second || first > 2*time.Second || second < LeaderTimeout || first+second > client {
		t.Errorf("asked for %s, then for %s", first, second)
	}
	if late := q.timeout(q.Until); late != GatherTimeout {
		t.Errorf("asked for %s at the end", late)
	}
	if w := (&Request{Until: now.Add(LeaderTimeout)}).timeout(now); w != ReplyTimeout {
		t.Errorf("a change is asked for %s", w)
	}
}

// ask sends a request from server 4 that only the leader can serve, and returns its outcome so far.
func (w *world) ask(reads bool) *string {
	for _, n := range w.nodes {
		w.t.Cleanup(NewRequests(n.router, func(by Origin, account, subject string, body []byte) bool {
			if n.status.Leads {
				n.router.requests.Answer(by, true, []byte(account+subject+string(body)))
			} else {
				n.router.requests.Refer(by, n.LocalLeader())
			}
			return true
		}).Close)
	}
	n, outcome := w.nodes[4], new(string)
	n.router.last = 0
	n.router.requests.Do(&Request{
		Route: n.Route, Account: "A", Subject: "s", Body: []byte("b"), Reads: reads, Until: time.Now().Add(LeaderTimeout),
		Here: func() bool { return false }, Answered: func(o Outcome) { *outcome += string(o.Body) }, Failed: func() { *outcome += "failed" },
	})
	return outcome
}

// pause lets retries run.
func pause(d time.Duration) {
	synctest.Wait()
	time.Sleep(d)
	synctest.Wait()
}

// The frames match those of released servers.
func TestRequestFollowsAReferral(t *testing.T) {
	inWorld(t, func(w *world) {
		w.elect(3)
		outcome := w.ask(false)
		w.expectFrame("48: 0100000000000000 0141 0173 62")
		w.expectFrame("49: 0100000000000000 01 0300000000000000")
		pause(3 * RetryGap)
		w.step()
		w.expectFrame("49: 0200000000000000 00 01 417362")
		if *outcome != "Asb" {
			t.Errorf("outcome %q", *outcome)
		}
	})
}

func TestOnlyReadsAreRepeatedWhenLost(t *testing.T) {
	for reads, want := range map[bool]int{true: 2, false: 1} {
		inWorld(t, func(w *world) {
			outcome := w.ask(reads)
			w.nodes[4].router.Lost(1)
			pause(2 * LeaderTimeout)
			if len(w.frames) != want || *outcome != "" {
				t.Errorf("a read: %t; sent %d times, outcome %q", reads, len(w.frames), *outcome)
			}
		})
	}
}

func TestMalformedAnswerEndsTheCall(t *testing.T) {
	inWorld(t, func(w *world) {
		w.propose(2, "a")
		if _, err := w.nodes[2].router.Receive(1, peer.KindOutcome, append(w.frames[0].payload[:8], 0)); err == nil {
			t.Error("an outcome without its result is accepted")
		}
		w.expect("", "a", replica.ErrUnknown)
	})
}

// The former leader has dropped its replica, and cannot name the new leader.
func TestRequestLeavesAFormerLeader(t *testing.T) {
	inWorld(t, func(w *world) {
		w.elect(3)
		w.nodes[1].status = Status{}
		w.nodes[4].LeaderHint(1)
		outcome := w.ask(false)
		for range 5 {
			for w.step() {
			}
			synctest.Wait()
			w.nodes[4].router.requests.Kick() // Hands the frames over to its goroutine, for the race detector.
			pause(3 * RetryGap)
		}
		if *outcome != "Asb" {
			t.Errorf("outcome %q", *outcome)
		}
	})
}

func TestRetriesStayWithinTheirMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, size = 1 << 20, 100 << 10
		r := NewRequests(newWorld(t).nodes[1].router, nil)
		defer r.Close()
		r.Memory = budget.NewCounter(limit)
		for range 2 * limit / size {
			r.Retry(Owner{Account: "A", Bytes: size}, time.Now().Add(time.Second), func() {}, func() bool { return false })
		}
		if free := r.Memory.Free(); free < 0 || free > limit/2 {
			t.Errorf("%d of %d bytes are free", free, limit)
		}
		pause(2 * time.Second)
		if free := r.Memory.Free(); free != limit {
			t.Errorf("%d bytes are still counted after the deadline", limit-free)
		}
	})
}
