package stream

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

const lockKey, lockTTL = "a.lock", 10 * time.Second

// lockWorld is a bucket with one lock.
type lockWorld struct {
	*world
	safe bool // it proposes the commands of format 14
}

func newLockWorld(t *testing.T, changes ...func(*api.StreamConfig)) lockWorld {
	w := lockWorld{newWorld(t), true}
	w.bucket(true, func(c *api.StreamConfig) {
		for _, change := range changes {
			change(c)
		}
	})
	return w
}

func (w lockWorld) propose(q Acquire) *Result {
	q.Subject, q.Lease, q.Value = cmp.Or(q.Subject, lockKey), api.LeaseID(w.index, lockTTL), cmp.Or(q.Value, q.ID)
	return w.apply(q.Encode(w.safe))[0]
}

func (w lockWorld) acquire(ids ...string) {
	w.t.Helper()
	for _, id := range ids {
		if r := w.propose(Acquire{ID: id}); r.Err != nil {
			w.t.Fatal(r.Err)
		}
	}
}

func (w lockWorld) release(id string) { w.end(Release{ID: id}) }

func (w lockWorld) end(q Release) *Result {
	q.Subject = cmp.Or(q.Subject, lockKey)
	return w.apply(q.Encode(w.safe))[0]
}

func (w lockWorld) status(id string) api.LockStatus {
	status, _ := w.s.Locks().Status(lockKey, id)
	return status
}

// expect checks a contender after a restart, so that every step also shows that the state is stored.
func (w lockWorld) expect(id, state, reason string) {
	w.t.Helper()
	w.restart()
	if w.status(id).State != state || w.status(id).Reason != reason {
		w.t.Fatalf("%s is %+v, want %s %s", id, w.status(id), state, reason)
	}
}

func (w lockWorld) timer() string { return w.s.locks.byKey[lockKey].Timer }

func (w lockWorld) elapse(want time.Duration) {
	w.t.Helper()
	if ttl, _ := api.ParseLeaseID(w.timer()); ttl != want {
		w.t.Fatalf("the timer is %q, want %s", w.timer(), want)
	}
	w.apply(EncodeLeases(KindLeaseExpire, w.timer()))
}

// swap is a write of a fallback contender.
func (w lockWorld) swap(suffix, lines, body string) *api.Error {
	key, _ := w.engine.Subject(lockKey + suffix)
	lines = fmt.Sprintf("%s|%s: %d", lines, header.ExpectedSubjectSeq, key.Last)
	return w.apply(AppendPublish(nil, lockKey+suffix, headerLines(lines), []byte(body)))[0].Err
}

func (w lockWorld) mustSwap(suffix, lines, body string) {
	w.t.Helper()
	if err := w.swap(suffix, lines, body); err != nil {
		w.t.Fatal(err)
	}
}

const (
	deleteLine, claimLine = "KV-Operation: DEL", "Cleat-Lock: old 5s"
	leasedGuard           = `{"id":"old","ttl":5000000000,"leased":true}`
	unleasedGuard         = `{"id":"old","ttl":5000000000}`
)

// claim takes the lock as release 0.5 does, and returns the lease.
func (w lockWorld) claim() string {
	w.t.Helper()
	lease := api.LeaseID(w.index, 5*time.Second)
	w.apply(EncodeLeases(KindLeaseGrant, lease))
	w.mustSwap(kv.LockGuardSuffix, deleteLine, leasedGuard)
	w.mustSwap("", api.HeaderLease+": "+lease, "old")
	return lease
}

func TestLockAgainstModel(t *testing.T) {
	ids := []string{"a", "b", "c", "d", "e"}
	for seed := range uint64(16) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		w := newLockWorld(t, func(c *api.StreamConfig) {
			c.MaxMsgsPerSubject, c.SubjectDeleteMarkerTTL = int64(1+seed%2*4), time.Duration(seed/2%2)*time.Second
		})
		w.safe = seed%8 < 4
		if w.safe {
			w.displace()
		}
		var queue []string
		var data uint64  // the revision of a value that no lock may replace
		var token uint64 // the latest
		deposed, passed := false, true
		remove := func(id string) {
			if i := slices.Index(queue, id); i >= 0 {
				queue, deposed, passed = slices.Delete(queue, i, i+1), deposed && i > 0, passed || i == 0
			}
		}
		for step := range 300 {
			w.now += 300 * time.Millisecond
			id := ids[rnd.IntN(len(ids))]
			before, changed := w.s.Locks().Status(lockKey, id)
			switch n := rnd.IntN(10); {
			case n < 4:
				w.propose(Acquire{ID: id, Try: n == 0})
				if !slices.Contains(queue, id) && (n > 0 || len(queue) == 0 && data == 0) {
					queue = append(queue, id)
				}
			case n < 6:
				w.release(id)
				remove(id)
			case n == 6 && before.Lease != "":
				w.apply(EncodeLeases(KindLeaseExpire, before.Lease))
				remove(id)
			case n == 7 && deposed:
				w.elapse(lockTTL)
				remove(queue[0])
			case n == 7 && data != 0:
				w.write(lockKey, deleteLine)
				data = 0
			case n == 7 && len(queue) > 0:
				deposed = true
				w.apply([][]byte{
					AppendPublish(nil, lockKey, nil, nil), AppendPublish(nil, lockKey, headerLines(deleteLine), nil),
					AppendPublish(nil, "a.other", headerLines("Nats-Rollup: all"), nil), EncodePurge(&Purge{}),
					EncodeDelete(&Delete{Seq: token}), (&Revocation{ID: w.status(queue[0]).Lease}).Encode(),
				}[rnd.IntN(6)])
				if m := newestIn(w.engine, lockKey); w.safe && isValue(&m) && m.Seq > token {
					data = m.Seq
				}
			case n == 8 && w.safe:
				w.now += releasedKeptMin
				w.apply(EncodeLockSweep())
			default:
				w.apply(EncodeExpire(), EncodeLeases(KindLeaseTakeover))
				w.restart()
			}
			if data != 0 && newestIn(w.engine, lockKey).Seq != data {
				t.Fatalf("seed %d, step %d: the value at revision %d was replaced", seed, step, data)
			}
			for _, id := range ids {
				got, want := w.status(id), api.LockLost
				if i := slices.Index(queue, id); i > 0 || i == 0 && !deposed && data != 0 {
					want = api.LockWaiting
				} else if i == 0 && !deposed {
					m := newestIn(w.engine, lockKey)
					if m.Seq != got.Token || string(m.Data) != id || got.Token > token != passed {
						t.Fatalf("seed %d, step %d: %s is %+v after token %d; the key has %q at %d", seed, step, id, got, token, m.Data, m.Seq)
					}
					want, token, passed = api.LockHeld, got.Token, false
				}
				if got.State != want {
					t.Fatalf("seed %d, step %d: %s is %+v, want %s", seed, step, id, got, want)
				}
			}
			select {
			case <-changed:
			default:
				if changed != nil && before.State != w.status(id).State {
					t.Fatalf("seed %d, step %d: %s was not notified", seed, step, id)
				}
			}
		}
		for _, id := range ids {
			w.release(id)
		}
		w.write(lockKey, deleteLine)
		if n := w.s.AuxiliaryBytes(); n != 0 || len(w.s.Locks().Subjects()) > 0 {
			t.Fatalf("seed %d: an unused lock keeps %d bytes", seed, n)
		}
	}
}

func TestLockLeavesAnOrdinaryValueAlone(t *testing.T) {
	w := newLockWorld(t)
	w.write(lockKey, "")
	w.acquire("a")
	w.expect("a", api.LockWaiting, api.LockReasonOccupied)
	w.write(lockKey, deleteLine)
	w.expect("a", api.LockHeld, "")
}

func TestLockRefusesClaimsWhileADeposedHolderRuns(t *testing.T) {
	w := newLockWorld(t)
	w.acquire("a")
	w.write(lockKey, deleteLine)
	w.expect("a", api.LockLost, api.LockReasonDeposed)
	for _, err := range []*api.Error{w.swap("", claimLine, ""), w.swap(kv.LockGuardSuffix, deleteLine, leasedGuard)} {
		if err == nil || !errors.Is(err, api.ErrWrongLastSequence) {
			t.Fatalf("got %v, want a conflict", err)
		}
	}
	if w.apply((&Revocation{ID: w.timer()}).Encode())[0].Err == nil || w.write("a.x", api.HeaderLease+": "+w.timer()).Err == nil {
		t.Fatal("a client can use the timer's lease")
	}
	w.release("a")
	w.claim()
}

func TestLockHonorsALeasedFallbackHolder(t *testing.T) {
	for name, end := range map[string]func(w lockWorld, lease string){
		"expiry": func(w lockWorld, lease string) { w.apply(EncodeLeases(KindLeaseExpire, lease)) },
		"release": func(w lockWorld, lease string) {
			w.apply((&Revocation{ID: lease}).Encode())
			w.expect("a", api.LockWaiting, api.LockReasonDeposed)
			w.mustSwap(kv.LockGuardSuffix, deleteLine, "")
		},
		"delete": func(w lockWorld, _ string) {
			w.write(lockKey, deleteLine)
			w.elapse(5 * time.Second)
		},
		"purge": func(w lockWorld, _ string) {
			w.apply(EncodePurge(&Purge{}))
			w.elapse(5 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newLockWorld(t)
			lease := w.claim()
			w.acquire("a", "b")
			w.expect("a", api.LockWaiting, api.LockReasonHeld)
			end(w, lease)
			w.expect("a", api.LockHeld, "")
			w.release("a")
			w.expect("b", api.LockHeld, "")
		})
	}
}

func TestLockOutwaitsAnUnleasedFallbackHolder(t *testing.T) {
	w := newLockWorld(t)
	w.mustSwap(kv.LockGuardSuffix, deleteLine, unleasedGuard)
	w.mustSwap("", claimLine, "old")
	w.acquire("a")
	outdated := w.timer()
	w.mustSwap(kv.LockGuardSuffix, deleteLine, unleasedGuard)
	w.apply(EncodeLeases(KindLeaseExpire, outdated))
	w.expect("a", api.LockWaiting, api.LockReasonHeld)
	w.release("a")
	w.now += time.Minute
	if got, _ := w.propose(Acquire{ID: "b", Try: true}).Lock(); got.State != api.LockBusy || got.Reason != api.LockReasonAbandoned {
		t.Fatalf("got %+v", got)
	}
	w.elapse(5 * time.Second)
	w.propose(Acquire{ID: "b", Try: true})
	w.expect("b", api.LockHeld, "")
}

func TestLockSharesItsOrderWithTheFallbackQueue(t *testing.T) {
	w := newLockWorld(t)
	w.acquire("a", "b")
	w.mustSwap(kv.LockQueueSuffix, deleteLine, `["dead waiter"]`)
	w.acquire("c")
	w.release("a")
	w.expect("b", api.LockHeld, "")
	w.release("b")
	w.expect("c", api.LockWaiting, api.LockReasonTurn)
	w.apply(EncodeLeases(KindLeaseExpire, w.claim())) // A newcomer takes the turn.
	w.expect("c", api.LockHeld, "")
	w.acquire("d", "e")
	w.release("c")
	w.elapse(fallbackTurnLasts)
	w.release("d")
	w.expect("e", api.LockHeld, "")
}

func TestLockWaitsAfterANewEpoch(t *testing.T) {
	for _, c := range []struct {
		cause string
		q     Acquire
		want  time.Duration
	}{
		{api.CauseMemoryLost, Acquire{}, 6 * time.Second},
		{api.CauseRestore, Acquire{}, 6 * time.Second},
		{api.CauseRestore, Acquire{Epoch: "old", HolderTTL: time.Minute}, 56 * time.Second},
		{"", Acquire{Epoch: "old"}, 6 * time.Second},
		{"", Acquire{Delay: 2 * time.Second}, 2 * time.Second},
	} {
		w := newLockWorld(t)
		w.now = 1
		if c.cause != "" {
			w.apply((&Branch{History: api.History{ID: "new", Cause: c.cause}}).Encode())
		}
		w.now += 4 * time.Second
		c.q.ID = "a"
		w.propose(c.q)
		w.acquire("b")
		w.expect("a", api.LockWaiting, api.LockReasonEpoch)
		w.elapse(c.want)
		w.expect("a", api.LockHeld, "")
		w.release("a")
		w.expect("b", api.LockHeld, "")
	}
}

func TestLockAndBucketSettings(t *testing.T) {
	for want, change := range map[*api.Error]func(*api.StreamConfig){
		api.ErrLockUnsupported:       func(c *api.StreamConfig) { c.MaxAge = time.Hour },
		api.ErrMessageExceedsMaximum: func(c *api.StreamConfig) { c.MaxMsgSize = 8 },
		api.ErrStoreFailed:           func(c *api.StreamConfig) { c.MaxBytes = 8 },
	} {
		w := newLockWorld(t)
		w.acquire("a", "b")
		w.bucket(true, change)
		if r := w.propose(Acquire{ID: "c"}); r.Err == nil || !r.Err.Is(want) {
			t.Errorf("got %v, want %v", r.Err, want)
		}
		w.release("a")
		w.expect("b", api.LockLost, "")
	}
	w := newLockWorld(t, func(c *api.StreamConfig) { c.MaxAge, c.AllowMsgTTL = time.Hour, true })
	w.acquire("a")
	w.now += 2 * time.Hour
	w.apply(EncodeExpire())
	w.expect("a", api.LockHeld, "")
}

func TestLockProtectsAWaitersLease(t *testing.T) {
	w := newLockWorld(t)
	w.acquire("a", "b")
	w.restart()
	lease, other := w.status("b").Lease, subject.Selection{Allow: []string{"a.other"}}.Scope()
	if w.s.Leases().Usable(lease, other) || w.s.Leases().Revocable(lease, other) {
		t.Error("the writer of another key can use the lease")
	}
}

func TestAbandonKeepsALockThatAnotherReplyMayHaveReported(t *testing.T) {
	w := newLockWorld(t)
	w.acquire("a", "b", "b")
	w.restart()
	for _, id := range []string{"a", "b"} {
		w.end(Release{ID: id, Abandon: w.status(id).Lease})
		w.expect("b", api.LockHeld, "")
	}
}

func TestLockWithAFullQueue(t *testing.T) {
	w := newLockWorld(t)
	for i := range 1 + api.LockWaitersMax {
		w.acquire(fmt.Sprint(i))
	}
	if r := w.propose(Acquire{ID: "more"}); r.Err != errTooManyWaiters {
		t.Fatalf("got %v", r.Err)
	}
	w.restart()
	next := 0
	if n := testing.AllocsPerRun(300, func() { w.release(fmt.Sprint(next)); next++ }); n > 500 {
		t.Errorf("a handover makes %.0f allocations", n)
	}
	if got := w.status(fmt.Sprint(next)); got.State != api.LockHeld {
		t.Errorf("contender %d is %+v", next, got)
	}
}
