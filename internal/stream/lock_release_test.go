package stream

import (
	"fmt"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

func withHistory(c *api.StreamConfig) { c.MaxMsgsPerSubject = 16 }

func (w lockWorld) hold(subj string, d time.Duration) {
	w.t.Helper()
	if r := w.propose(Acquire{Subject: subj, ID: "a"}); r.Err != nil {
		w.t.Fatal(r.Err)
	}
	w.now += d
	w.end(Release{Subject: subj, ID: "a"})
}

// sweepAfter lets time pass, sweeps as the leader does, and checks how many revisions are left.
func (w lockWorld) sweepAfter(d time.Duration, want uint64) {
	w.t.Helper()
	w.restart()
	w.now += d
	for range 100 {
		if w.s.NeedsLockSweep(int64(w.now)) {
			w.apply(EncodeLockSweep())
		}
	}
	if got := w.engine.State().Msgs; got != want || w.s.NeedsLockSweep(int64(w.now)) {
		w.t.Fatalf("%d revisions are left, want %d:\n%s", got, want, w.dump())
	}
}

func TestLockKeepsDataFromBeforeTheUpgrade(t *testing.T) {
	w := newLockWorld(t)
	w.safe = false
	w.acquire("a", "b", "c")
	w.write(lockKey, "")
	w.sweepAfter(0, 1)
	_, changed := w.s.Locks().Status(lockKey, "c")
	w.release("a")
	select {
	case <-changed:
	default:
		t.Error("the last waiter was not notified")
	}
	w.expect("b", api.LockWaiting, api.LockReasonOccupied)
}

func TestLockIgnoresDelayedRequests(t *testing.T) {
	w := newLockWorld(t)
	w.acquire("a", "b")
	late := Release{ID: "a", Token: w.status("a").Token}
	w.end(late)
	w.acquire("a")
	w.end(late)
	w.release("b")
	w.end(late)
	w.expect("a", api.LockHeld, "")

	for _, id := range []string{"a", "never seen"} {
		w.end(Release{ID: id, Final: true})
		w.sweepAfter(api.LockDelayMax-time.Second, 1)
		w.acquire(id)
		w.expect(id, api.LockLost, "")
	}
	w.sweepAfter(2*time.Second, 1)
	if n := w.s.AuxiliaryBytes(); n != 0 {
		t.Errorf("the ids still take %d bytes", n)
	}
}

func TestLockBoundsItsFinalIDs(t *testing.T) {
	w := newLockWorld(t)
	for i := range api.LockFinalIDsMax + 1 {
		w.now++
		w.end(Release{ID: fmt.Sprint(i), Final: true})
	}
	if w.s.locks.isFinal(lockKey, "0") || !w.s.locks.isFinal(lockKey, "1") {
		t.Error("the limit must displace exactly the oldest id")
	}
}

func TestLockOfADeposedHolderEndsWithItsLease(t *testing.T) {
	for _, ways := range [][]string{{"delete"}, {"purge"}, {"revoke"}, {"delete", "revoke"}} {
		w := newLockWorld(t)
		w.acquire("a", "b")
		a := w.status("a")
		commands := map[string][]byte{
			"delete": AppendPublish(nil, lockKey, headerLines(deleteLine), nil), "purge": EncodePurge(&Purge{}),
			"revoke": (&Revocation{ID: a.Lease}).Encode(),
		}
		for _, way := range ways {
			w.apply(commands[way])
			w.expect("b", api.LockWaiting, api.LockReasonDeposed)
			if way == "revoke" && (w.apply(commands[way])[0].Err != api.ErrLeaseNotFound ||
				w.write("a.x", api.HeaderLease+": "+a.Lease).Err != api.ErrLeaseNotFound) {
				t.Errorf("%v: a client finds the revoked lease", ways)
			}
		}
		if info, _ := w.s.Locks().Describe(lockKey); info.Token != a.Token || info.Value != "a" {
			t.Errorf("%v: the listing has %+v", ways, info)
		}
		w.apply(EncodeLeases(KindLeaseExpire, a.Lease))
		w.expect("b", api.LockHeld, "")
		if got := w.s.Locks().Counts(); got != (api.LockCounts{Held: 1, Expired: 1}) || w.s.Leases().Len() != 1 {
			t.Errorf("%v: got %+v and %d leases", ways, got, w.s.Leases().Len())
		}
	}
}

func TestLockReleasedByForce(t *testing.T) {
	w := newLockWorld(t)
	w.acquire("a", "b", "c")
	a, narrow := w.status("a"), subject.Selection{Allow: []string{lockKey}}.Scope()
	w.write("a.other", api.HeaderLease+": "+a.Lease)
	if r := w.end(Release{Force: true, Token: a.Token, Scope: narrow}); r.Err != api.ErrLeaseRevokeDenied {
		t.Fatalf("deleting a key outside the scope: %v", r.Err)
	}
	w.end(Release{Force: true, Token: a.Token})
	if r := w.end(Release{Force: true, Token: a.Token}); r.Err == nil || !r.Err.Is(api.ErrLockToken) {
		t.Fatalf("an old token: %v", r.Err)
	}
	w.expect("b", api.LockHeld, "")
	b := w.status("b")
	w.apply((&Revocation{ID: b.Lease}).Encode())
	w.end(Release{Force: true, Token: b.Token, Scope: narrow})
	w.expect("c", api.LockHeld, "")
}

// displace releases the locks that a bucket keeps for any time, so that the others go when they are due. It returns the
// number of revisions in the bucket.
func (w lockWorld) displace() uint64 {
	for i := range releasedKeysMin {
		w.hold(fmt.Sprint("a.kept.", i), time.Hour)
	}
	return w.engine.State().Msgs
}

func TestLockRemovesItsRevisions(t *testing.T) {
	w := newLockWorld(t, withHistory)
	kept := w.displace()
	w.hold("a.election", time.Minute)
	w.hold("a.election", 0)
	for i := range 300 {
		w.hold(fmt.Sprint("a.", i/3), 0)
	}
	w.acquire("dead")
	w.apply(EncodeLeases(KindLeaseExpire, w.status("dead").Lease))
	w.acquire("a")
	w.sweepAfter(releasedKeptMin-time.Second, kept+607)
	w.sweepAfter(2*time.Second, kept+7)
	w.release("a")
	w.sweepAfter(59*time.Minute, kept+4)
	w.sweepAfter(time.Minute, kept)
	w.acquire("a")
	if token := w.status("a").Token; token != kept+609 {
		t.Errorf("the next token is %d", token)
	}
}

func TestFewLocksKeepTheirMarkers(t *testing.T) {
	w := newLockWorld(t, withHistory)
	for i := range releasedKeysMin {
		w.hold(fmt.Sprint("a.", i), 0)
	}
	w.sweepAfter(10*releasedKeptMax, 2*releasedKeysMin)

	w.displace()
	w.hold(lockKey, time.Hour)
	w.sweepAfter(releasedKeptMax-(releasedKeysMin+1)*time.Hour, 2*releasedKeysMin+2)
	w.sweepAfter(releasedKeptMax, 2*releasedKeysMin)
}

func TestLockRemovesNoOtherRevisions(t *testing.T) {
	w := newLockWorld(t, withHistory)
	w.displace()
	w.write("a.before", "")
	w.write("a.before", deleteLine)
	for _, subj := range []string{"a.before", "a.between", "a.after", lockKey} {
		w.hold(subj, 0)
	}
	w.write("a.between", deleteLine)
	w.hold("a.between", 0)
	w.write("a.after", "")
	w.mustSwap(kv.LockGuardSuffix, deleteLine, "")
	w.mustSwap(kv.LockQueueSuffix, deleteLine, "[]")
	w.sweepAfter(time.Hour, w.engine.State().Msgs-2)

	w = newLockWorld(t, withHistory, func(c *api.StreamConfig) { c.SubjectDeleteMarkerTTL = time.Second })
	kept := w.displace()
	w.write(lockKey, "")
	w.write(lockKey, deleteLine)
	w.hold(lockKey, 0)
	w.sweepAfter(time.Hour, kept+4)
}

func TestLocksDoNotFillABucket(t *testing.T) {
	for _, limit := range []func(*api.StreamConfig){
		func(c *api.StreamConfig) { c.MaxBytes = 2000 }, func(c *api.StreamConfig) { c.MaxMsgs = 10 },
	} {
		w := newLockWorld(t, withHistory, limit, func(c *api.StreamConfig) { c.Discard = api.DiscardNew })
		w.hold(lockKey, time.Hour)
		for i := range 200 {
			w.hold(fmt.Sprint("a.", i), 0)
		}
		if newestIn(w.engine, lockKey).Seq != 2 {
			t.Error("brief locks have displaced the marker of a long one")
		}
	}
}
