package stream

import (
	"fmt"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
)

// obstacle is what keeps a lock from its next waiter. The zero value means that the lock is free.
type obstacle struct {
	reason string

	// If cause is not empty, the obstacle ends once it has had the same cause for this long. The leader measures that as the
	// TTL of a lease.
	cause string
	lasts time.Duration
}

// settleLocks brings the locks that a command has touched up to date. It runs after every command, so whatever frees a
// lock passes it on in the same log entry, and whatever removes a holder's key deposes the holder.
func (a *apply) settleLocks(r *Result) error {
	t := &a.s.locks
	for i := 0; i < len(t.dirty); i++ { // A grant can evict the key of another lock.
		l := t.dirty[i]
		if err := a.settleLock(l, r); err != nil {
			return err
		}
		t.save(a.tx, l)
		l.dirty = false
	}
	t.dirty = nil
	return nil
}

func (a *apply) settleLock(l *lock, r *Result) error {
	if l.Token != 0 && l.Reason == api.LockReasonDeposed && a.elapsed(l, causeDeposed) {
		a.s.locks.countExpiry(a.tx)
		if err := a.dismiss(l, l.first(), nil, r); err != nil {
			return err
		}
	}
	a.readFallbackQueue(l)
	for l.Token == 0 {
		o, err := a.fallbackHolder(l, r)
		if err == nil && o.reason == "" {
			o = a.earlierEpoch(l)
		}
		if err == nil && o.reason == "" {
			o, err = a.fallbackTurn(l, r)
		}
		if err != nil {
			return err
		}
		a.block(l, o)
		if o.reason != "" || l.first() == nil || planted.LockNotPassed.On() && l.stored != nil {
			return nil
		}
		if err := a.grantLock(l, r); err != nil {
			return err
		}
	}
	a.checkHolder(l)
	return nil
}

// grantLock makes the first waiter the holder. If the bucket refuses its value by now, the waiter is dropped, and learns
// the cause from its next acquire.
func (a *apply) grantLock(l *lock, r *Result) error {
	if planted.LockUnfair.On() {
		l.queue.MoveToFront(l.queue.Back())
	}
	c, stored := l.first(), Result{}
	p, err := a.holderValue(&c.Acquire, &stored)
	if err != nil {
		return err
	}
	if stored.Err != nil {
		return a.dismiss(l, c, nil, r)
	}
	if err := a.store(p, &stored); err != nil {
		return err
	}
	r.Republish = append(r.Republish, stored.Republish...)
	if a.s.locks.safe.Load() {
		a.extendRun(l, p.prior.Last, stored.Seq)
	}
	l.Replaceable, l.Epoch = 0, a.epoch().ID
	a.s.locks.setState(l, stored.Seq, api.LockReasonHeld, 0)
	return nil
}

const causeDeposed = "deposed"

// checkHolder deposes a holder whose revision is no longer the key's newest.
func (a *apply) checkHolder(l *lock) {
	if key, _ := a.tx.Subject(l.subject); key.Last == l.Token && l.Reason == api.LockReasonHeld {
		return
	}
	if !a.s.locks.safe.Load() { // Format 13 lets the next holder replace the value that deposed this one.
		if value := newestIn(a.tx, l.subject); isValue(&value) && !claimsLock(value.Header) {
			l.Replaceable = value.Seq
		}
	}
	// The holder's own lease normally expires first. The timer bounds the wait if lease requests keep renewing it.
	o := obstacle{api.LockReasonDeposed, causeDeposed, l.first().ttl()}
	if planted.DeposedNotAwaited.On() {
		o.lasts = time.Second
	}
	a.block(l, o)
}

func isValue(m *storage.Message) bool { return m.Seq != 0 && !header.IsMarker(m.Header) }

// block records a lock's obstacle, and starts or cancels its timer. A running timer outlives the last waiter, so that
// callers with short deadlines also get past a dead holder.
func (a *apply) block(l *lock, o obstacle) {
	a.s.locks.setState(l, l.Token, o.reason, l.GuardTTL)
	if o.cause == l.Cause {
		return
	}
	leases := a.leaseTable()
	leases.drop(a.tx, l.Timer)
	l.Timer, l.Cause = "", ""
	if o.cause == "" || l.first() == nil {
		return
	}
	// The id must differ from that of every earlier timer, whose deadline the leader may still have.
	number := xxh3.Hash(fmt.Appendln(nil, l.subject, o.cause, l.Tickets, a.stamp, a.tx.State().LastSeq))
	ttl := (min(o.lasts, api.LeaseTTLMax) + time.Second - 1).Truncate(time.Second)
	for leases.byID[api.LeaseID(number, ttl)] != nil {
		number++
	}
	a.startTimer(l, Lease{ID: api.LeaseID(number, ttl), TTL: ttl}, o.cause)
}

func (a *apply) startTimer(l *lock, timer Lease, cause string) {
	timer.Timer = true
	l.Timer, l.Cause = timer.ID, cause
	a.leaseTable().save(a.tx, timer)
	a.leaseTable().bind(timer.ID, l.subject, "")
}

// elapsed reports whether the timer for a cause has just expired.
func (a *apply) elapsed(l *lock, cause string) bool {
	return l.Cause == cause && a.leaseTable().byID[l.Timer] == nil
}

// LockEpochWaitMax bounds the wait of a newly arrived contender after an operator has restored, recovered or recreated
// its bucket. Without it, a lock with a long TTL would be unavailable for that long after every restore.
const LockEpochWaitMax = 30 * time.Second

func (a *apply) epoch() *api.History { return a.lineage.History.OrFirst(time.Unix(0, a.set.Created)) }

// earlierHolderStops returns the log time by which a holder of an earlier epoch has stopped, as far as a new contender or
// its server knows of one.
func (a *apply) earlierHolderStops(q *Acquire) int64 {
	wait := q.Delay
	if h := a.epoch(); q.Epoch != "" && q.Epoch != h.ID {
		age := a.now() - h.Time.UnixNano()
		if a.lineage.History == nil && a.logTime != nil { // The creation has a wall clock time.
			age -= a.logTime.Offset
		}
		wait = max(wait, max(q.ttl(), q.HolderTTL)-time.Duration(max(age, 0)))
	}
	if wait <= 0 {
		return 0
	}
	return a.now() + int64(wait)
}

// earlierEpoch delays the first grant of an epoch, because the bucket may have lost the record of a running holder. The
// waiter's TTL stands in for that holder's.
func (a *apply) earlierEpoch(l *lock) obstacle {
	c := l.first()
	if c == nil {
		return obstacle{}
	}
	until := c.notBefore
	if h := a.lineage.History; h != nil {
		wait := c.ttl()
		if h.Cause != api.CauseMemoryLost {
			wait = min(wait, LockEpochWaitMax)
		}
		until = max(until, h.Time.Add(wait).UnixNano())
	}
	if until <= a.now() || l.Epoch == a.epoch().ID {
		return obstacle{}
	}
	cause := fmt.Sprint("epoch ", until)
	if a.elapsed(l, cause) {
		l.Epoch = a.epoch().ID
		return obstacle{}
	}
	return obstacle{api.LockReasonEpoch, cause, time.Duration(until - a.now())}
}
