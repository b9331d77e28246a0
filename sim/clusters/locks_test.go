package clusters

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// In some runs, contenders queue for a lock that the server keeps. They cancel calls, lose replies, repeat old releases,
// fall silent and have their key deleted or overwritten. The checks are exclusion, order, tokens, that a free lock is granted,
// that no lock replaces data, and that delayed requests neither take nor free the lock.

const queuers = 5

func TestLocks(t *testing.T) { runContenders(t, "queues") }

func init() {
	actors["queues"] = (*actor).queues
	companions = append(companions, "queues")
}

// queues is like elections, with the lock requests.
func (a *actor) queues() {
	w := a.w
	if *only == "" && (w.seed <= 200 || slices.Contains(failed, w.seed)) {
		return
	}
	l := a.newLocking("queues")
	if l == nil {
		return
	}
	var clients sync.WaitGroup
	for i := range queuers {
		q := queuer{&contender{w: w, l: l, name: fmt.Sprint("q", i+1), random: rand.New(rand.NewPCG(w.seed, 2700+uint64(i)))}}
		clients.Go(q.run)
	}
	w.watching.Go(func() {
		for clients.Wait(); !w.done.Load(); {
			time.Sleep(time.Second)
		}
		w.judgeQueue(l)
	})
	for a.pause(12 * time.Second); time.Now().Before(a.end) && !w.over(); a.pause(24 * time.Second) {
		a.elect(l)
	}
}

type queuer struct{ *contender }

func (q queuer) oneIn(n int) bool { return q.random.IntN(n) == 0 }

func (q queuer) run() {
	for n := 1; q.active(); n++ {
		q.move()
		t := &tenure{name: fmt.Sprint(q.name, "-", n), ttl: time.Duration(1+q.random.IntN(3)) * time.Second,
			firstTerm: q.term(), requested: time.Now()}
		if q.oneIn(8) {
			q.cancel(t)
		} else if q.join(t) && q.await(t) && !q.work(t) {
			continue
		}
		if now := time.Now(); now.Before(t.validUntil) {
			t.validUntil = now
		}
		for range 1 + q.random.IntN(2) {
			q.release(t)
			time.Sleep(time.Duration(q.random.Int64N(int64(200 * time.Millisecond))))
		}
	}
}

// release ends a tenure in one of three ways. After a final release, it sends the acquire that a hung server would deliver.
func (q queuer) release(t *tenure) {
	request := api.LockReleaseRequest{ID: t.name, Final: q.oneIn(2)}
	if t.token != 0 && q.oneIn(8) {
		request = api.LockReleaseRequest{Force: true, Token: t.token}
	}
	var released, late api.LockResponse
	if !q.ask("RELEASE", request, &released) || released.Reason != api.LockReasonFinal {
		return
	}
	if q.ask("ACQUIRE", api.LockAcquireRequest{ID: t.name, TTL: t.ttl}, &late) && late.State != api.LockLost && late.Epoch == released.Epoch {
		q.w.violated(fmt.Errorf("a delayed acquire has made %s %s after its final release", t, late.State))
	}
}

// deleteKey deposes a holder, or removes the data that blocks the lock. The checks hold for either outcome.
func (q queuer) deleteKey(t *tenure) { _, _ = q.write(t, lockKey, "KV-Operation: DEL") }

func (l *locking) request(verb string) string {
	if verb == "RENEW" {
		return api.LockSubject + verb + "." + l.Name
	}
	return api.LockSubject + verb + "." + l.Name + "." + lockKey
}

// ask reports whether a request was answered. It loses some replies.
func (q queuer) ask(verb string, request, reply any) bool {
	m, err := q.home.call(q.l.request(verb), request)
	if err != nil || q.oneIn(8) {
		q.move()
		time.Sleep(20 * time.Millisecond)
		return false
	}
	return json.Unmarshal(m.data, reply) == nil
}

// cancel sends an acquire without waiting for it. The release may go through another server, and overtake it.
func (q queuer) cancel(t *tenure) {
	if l := q.home.now(); l != nil {
		body, _ := json.Marshal(api.LockAcquireRequest{ID: t.name, TTL: t.ttl, Wait: t.ttl})
		l.publish(api.Prefix+q.l.request("ACQUIRE"), "", "", body)
	}
	q.move()
}

// join repeats an acquire until it is answered, and reports whether the contender holds or waits.
func (q queuer) join(t *tenure) bool {
	for q.active() {
		var reply api.LockResponse
		request := api.LockAcquireRequest{ID: t.name, TTL: t.ttl, Value: t.name, Wait: time.Duration(q.random.IntN(2)) * t.ttl / 5}
		if sent := time.Now(); q.ask("ACQUIRE", request, &reply) {
			if t.lease == "" {
				t.lease, t.queued = reply.Lease, time.Now()
			}
			return q.learn(t, reply.LockStatus, sent.Add(t.ttl))
		}
	}
	return false
}

// learn records a reply, and reports whether the contender still holds or waits.
func (q queuer) learn(t *tenure, status api.LockStatus, validUntil time.Time) bool {
	if status.State == api.LockLost || status.Lease != t.lease {
		return false
	}
	switch t.validUntil = validUntil; {
	case t.token != 0 && status.Token != t.token:
		q.w.violated(fmt.Errorf("the token of %s changes to %d", t, status.Token))
	case t.token == 0 && status.Token != 0:
		t.token, t.acquired, t.lastTerm = status.Token, time.Now(), q.term()
		q.record(t)
	}
	return true
}

// renew returns the zero status if there was no reply.
func (q queuer) renew(t *tenure) (status api.LockStatus, alive bool) {
	var reply api.LockRenewResponse
	sent := time.Now()
	if !q.ask("RENEW", api.LockRenewRequest{Locks: []api.LockContender{{Key: lockKey, ID: t.name}}}, &reply) {
		return status, true
	}
	return reply.Locks[0], q.learn(t, reply.Locks[0], sent.Add(t.ttl))
}

// await reports whether the contender got the lock.
func (q queuer) await(t *tenure) bool {
	for alive := true; t.token == 0; {
		var reply api.LockResponse
		switch {
		case !alive || !q.active() || q.oneIn(40):
			return false
		case q.oneIn(4):
			alive = q.join(t)
		case q.ask("WAIT", api.LockWaitRequest{ID: t.name, Wait: t.ttl / 5}, &reply):
			alive = q.learn(t, reply.LockStatus, t.validUntil) && q.checkNotFree(t)
		}
		if reply.Reason == api.LockReasonOccupied {
			q.deleteKey(t)
		}
	}
	return true
}

// checkNotFree reads the key between two renewals. A contender that waits in both must not see the marker of a release or
// an expiry, because the same log entry grants the lock. The result is that of learn.
func (q queuer) checkNotFree(t *tenure) bool {
	before, _ := q.renew(t)
	m, err := q.home.request("$JS.API.DIRECT.GET."+kv.StreamName(q.l.Name)+"."+kv.Subject(q.l.Name, lockKey), "", nil)
	after, alive := q.renew(t)
	if err == nil && m.header[api.HeaderLeaseEnd] != "" && before == after && after.State == api.LockWaiting && after.Reason != api.LockReasonEpoch {
		q.w.violated(fmt.Errorf("a free lock is not granted: %s waits although the last holder's lease has %s", t, m.header[api.HeaderLeaseEnd]))
	}
	return alive
}

// work holds the lock for a while, and reports whether the holder lives to release it.
func (q queuer) work(t *tenure) bool {
	var stored struct{ Message struct{ Data []byte } }
	m, err := q.home.call("STREAM.MSG.GET."+kv.StreamName(q.l.Name), api.MsgGetRequest{Seq: t.token})
	if err == nil && json.Unmarshal(m.data, &stored) == nil && string(stored.Message.Data) != t.name {
		q.w.violated(fmt.Errorf("the token of %s is the revision of %q", t, stored.Message.Data))
	}
	deposed := q.oneIn(6)
	switch {
	case deposed && q.oneIn(3):
		if revision, err := q.write(t, lockKey, "Sim-Data: true"); err == nil {
			t.data = revision
		}
	case deposed:
		q.deleteKey(t)
	case t.token > 1 && q.oneIn(4): // The delayed release of an earlier hold with this id must not let the next holder in.
		q.ask("RELEASE", api.LockReleaseRequest{ID: t.name, Token: t.token - 1}, new(api.LockResponse))
	}
	for range q.random.IntN(3) {
		time.Sleep(time.Duration(q.random.Int64N(int64(t.ttl / 4))))
		q.renew(t)
	}
	return !q.oneIn(10) && (!deposed || q.oneIn(2))
}

// judgeQueue checks the tenures, and that the contenders have left nothing behind that blocks the lock.
func (w *world) judgeQueue(l *locking) {
	if err := errors.Join(l.judge(nil), l.judgeOrder()); err != nil {
		w.violated(err)
	}
	if w.within(healTime, "the lock is granted after its contenders have gone", func() error {
		var reply api.LockResponse
		m, err := w.hosts[0].call(l.request("ACQUIRE"), api.LockAcquireRequest{ID: "judge", TTL: time.Hour})
		if err == nil && (json.Unmarshal(m.data, &reply) != nil || reply.State != api.LockHeld) {
			err = errors.New(string(m.data))
		}
		if reply.Reason == api.LockReasonOccupied {
			queuer{&contender{w: w, l: l, home: w.hosts[0]}}.deleteKey(&tenure{name: "judge"})
		}
		return err
	}) {
		w.within(healTime, "all replicas of "+l.Name+" hold the same", (&world{hosts: w.hosts, buckets: []*bucket{l.bucket}}).equal)
	}
}

func (l *locking) judgeOrder() error {
	for _, early := range l.tenures {
		for _, late := range l.tenures {
			if early.data != 0 && late.token == early.data+1 { // The bucket has no other key.
				return fmt.Errorf("%s has replaced the data that %s wrote", late, early)
			}
			if early.queued.Before(late.requested) && late.token < early.token {
				return fmt.Errorf("out of order: %s was queued before %s asked", early, late)
			}
		}
	}
	return nil
}
