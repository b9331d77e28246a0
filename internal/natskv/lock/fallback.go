package lock

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// The fallback takes a lock with ordinary writes, as releases before 0.6 do.
//
// A lock named KEY uses three keys:
//
//	KEY               the holder's value; its revision is the fencing token
//	KEY._cleat.lease  the guard: the last holder, its TTL, and whether it has released the lock
//	KEY._cleat.queue  the waiters, in order of arrival; it only decides who tries first
//
// The last two are delete markers with a body, so listings and exports omit them. Every write is a compare-and-swap,
// so a stale watch or read can delay a contender but cannot make its write succeed. A contender takes the guard first
// and then KEY. Each process measures TTLs on its own monotonic clock, and no clocks are compared.
//
// Normally KEY is attached to a lease, and the holder renews only that lease. No contender overwrites a leased KEY, and
// the server deletes it when the lease ends. That alone excludes other holders, so a program needs nothing else.
//
// The guard covers a forced takeover. If KEY is deleted or its lease is revoked, the holder needs time to stop. Its
// renewals fail from then on, so a successor waits until the guard is released, or one TTL after it saw KEY disappear.
//
// Where leases cannot serve, and in releases before 0.4, KEY has the header Cleat-Lock and the holder rewrites the guard
// to renew it. The holder trusts a guard for one TTL from the moment before it sent the write. A contender replaces a
// guard only after it has itself seen the same revision for one TTL, which never starts before the holder's.

const (
	// turn staggers the attempts to take a free lock: a contender waits one turn for each waiter ahead of it in the
	// queue. It waits at most turnsMax turns, because those waiters may be dead.
	turn     = 500 * time.Millisecond
	turnsMax = 4
	queueMax = 64

	waiterNameMax = 48 // characters of a waiter's value in the queue
)

// contender acquires and holds a lock with ordinary writes.
type contender struct {
	*state
	call
	attempts  *natskv.Attempts
	id        string
	opened    time.Time // when the bucket's information was read
	notBefore time.Time // a previous holder, whose guard this contender overwrote, may run until then
	queued    bool      // it has had a place in the queue

	unleased bool  // a lease cannot be used for this lock, so the holder renews the guard
	lease    lease // zero unless this contender has a lease
}

func (c *call) acquireByWriting(ctx context.Context) (*Lock, error) {
	var s *state
	err := whileOpening(ctx, c.js, c.Bucket, c.until(), c.Notify, func() error {
		b, err := openBucket(ctx, c.js, c.Bucket)
		if err == nil {
			s, err = newState(ctx, b, c.Key)
			err = b.Resolve(ctx, err)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if c.epoch != "" && c.epoch != s.history {
		s.rewound, s.rewoundTTL = time.Now(), c.holderTTL
	}
	return (&contender{state: s, call: *c, id: nuid.Next(), opened: time.Now()}).contend(ctx)
}

func (c *contender) contend(ctx context.Context) (*Lock, error) {
	if limit := c.bucket.Info.Config.MaxAge; limit > 0 && limit < c.TTL {
		if limit < TTLMin {
			c.stop()
			return nil, errInvalid.Errorf("bucket %s removes keys after %s, but a lock needs at least %s", c.Bucket, limit, TTLMin)
		}
		c.TTL = limit
		c.notify("the lock's TTL is %s, because bucket %s removes keys after that time", limit, c.Bucket)
	}
	c.attempts, c.unleased = c.js.Attempts(c.TTL), c.valueExpires()
	err := c.wait(ctx)
	c.js, c.bucket = c.js.With(c.attempts), c.bucket.With(c.attempts) // Renewals and releases must succeed within the TTL.
	if err != nil {
		_ = c.leave() // Whatever remains expires.
		return nil, err
	}
	return c.hold(), nil
}

// wait returns nil once the contender holds the lock.
func (c *contender) wait(ctx context.Context) error {
	var failure error // of the last request, if the cluster was unavailable
	for {
		var err error
		wake, failover := c.turnAt(), c.js.Attempt()
		free := !c.occupied() && !c.interrupted && !time.Now().Before(wake)
		switch expired := c.expired(); {
		case ctx.Err() != nil && c.announced && !free:
			return ErrHeld.Errorf("%s is %s: %w", c.name(), c.holder(), ctx.Err())
		case ctx.Err() != nil:
			return ctx.Err()
		case expired && failure != nil:
			return failure
		case free:
			if err = c.claim(ctx); err == nil {
				return nil
			}
			wake = time.Now().Add(retryPause)
		case c.interrupted: // The keys may be from a new epoch.
			wake = time.Now().Add(retryPause)
		case expired && !c.abandoned(), c.blockedByData(ctx) && isLastingData(c.bucket, c.value.Entry):
			return ErrHeld.Errorf("%s is %s", c.name(), c.holder())
		default:
			c.announce(isData(c.value.Entry), c.holder)
			c.enqueue(ctx)
			if c.occupied() { // The value may expire without a marker, which no watch reports.
				wake = time.Now().Add(c.TTL)
			}
			if isData(c.value.Entry) {
				wake = time.Now().Add(min(c.TTL, dataWait))
			}
			if end := c.start.Add(c.Wait); c.Wait != Forever && !expired && end.Before(wake) {
				wake = end
			}
		}
		if changed := c.sleep(ctx, wake); c.interrupted || !changed && c.occupied() {
			err = c.refresh(ctx)
		}
		switch failure = nil; {
		case err == nil, natskv.WrongRevision(err), ctx.Err() != nil:
		case !c.transient(ctx, err):
			return err
		default:
			failure = err
			c.warn(err)
			failover(err, true)
		}
	}
}

// sleep waits for a change of the lock or until wake, and reports whether there was a change.
func (c *contender) sleep(ctx context.Context, wake time.Time) bool {
	timer := time.NewTimer(time.Until(wake))
	defer timer.Stop()
	select {
	case e := <-c.changes:
		c.see(e)
		return true
	case <-timer.C:
	case <-ctx.Done():
	}
	return false
}

// transient reports whether a request that failed with err may succeed if it is retried, for example after a failover.
func (c *contender) transient(ctx context.Context, err error) bool {
	return !c.js.Conn().IsClosed() && natskv.Temporary(c.bucket.Resolve(ctx, err))
}

// turnAt returns the earliest time at which this contender may try to take the lock. The result is valid until one of
// the lock's keys changes.
func (c *contender) turnAt() time.Time {
	if c.currentGuard().ID == c.id { // An earlier attempt took the guard but did not finish the claim.
		return later(c.start, c.notBefore)
	}
	queue := c.queue()
	ahead := slices.Index(queue, c.waiter())
	switch {
	case c.expired():
		ahead = 0 // A free lock is never reported as held.
	case ahead < 0:
		ahead = len(queue)
	}
	free := later(c.expiry(), c.lostHolderExpiry())
	return free.Add(time.Duration(min(ahead, turnsMax)) * turn)
}

// lostHolderExpiry returns the time by which a holder has stopped if a new epoch dropped its keys.
func (c *contender) lostHolderExpiry() time.Time { return c.rewound.Add(cmp.Or(c.rewoundTTL, c.TTL)) }

// owns reports whether the lock's key was written by this contender.
func (c *contender) owns() bool {
	return claimOf(c.value.Entry).id == c.id || c.lease.id != "" && c.leaseID() == c.lease.id
}

// occupied reports whether the lock's key has a value that this contender must not overwrite.
func (c *contender) occupied() bool { return c.plain() && !c.owns() }

// abandoned reports whether the server's timestamps suggest that the lock's holder is dead. A contender may replace a
// guard only after watching it stay unchanged for one TTL. For an abandoned lock it waits that long even with
// --no-wait, which could otherwise never take the lock from a crashed holder.
func (c *contender) abandoned() bool {
	g, changed := c.currentGuard(), c.guard.Created
	if c.occupied() || g.TTL == 0 {
		return !c.occupied()
	}
	if g.Leased {
		changed = later(changed, c.value.Created)
	}
	opened := c.bucket.Info.TimeStamp
	if opened.IsZero() {
		opened = c.opened
	}
	return opened.Add(time.Since(c.opened)).Sub(changed) > g.TTL
}

func (c *contender) holder() string {
	return describe(c.value.Entry, time.Now().Before(c.lostHolderExpiry()))
}

// claim takes the lock. It writes the guard and then the lock's own key, whose new revision is the fencing token.
func (c *contender) claim(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.js.Timeout())
	defer cancel()
	previous := c.currentGuard()
	if err := c.reserve(ctx); err != nil {
		return err
	}
	if err := c.obtainLease(ctx); err != nil {
		return err
	}
	fresh := func() bool { return time.Since(c.renewed()) < c.TTL/2 }
	err := c.writeGuard(ctx)
	if err == nil {
		switch err = c.writeValue(ctx, 0); {
		case !natskv.WrongRevision(err):
		case previous.Leased && previous.ID != c.id:
			// The watch lagged behind: the key is still held, so this contender has not waited for its holder. Restore
			// that holder's guard.
			if failed := c.swapMarker(ctx, guardSuffix, previous, c.lasting()); failed != nil {
				c.notBefore = time.Now().Add(previous.TTL)
			}
		case !c.occupied() && fresh(): // The watch had not yet reported the previous holder's release.
			err = c.writeValue(ctx, 0)
		}
	}
	switch {
	case natskv.WrongRevision(err) && !c.owns():
		_ = c.revokeLease(ctx) // If this fails, the next claim reuses the lease.
	case natskv.LeaseEnded(err), err == nil && !fresh():
		return ErrSlow
	}
	return err
}

// reserve takes the guard before the lease if others are waiting. A lease costs two round trips, so a distant or busy
// contender would otherwise miss every turn. It replaces only the guard of a holder that is known to have stopped,
// because a claim that fails early does not restore it.
func (c *contender) reserve(ctx context.Context) error {
	g := c.currentGuard()
	stopped := g.ID == "" && c.guard.Revision != 0 || g.Leased && c.leaseExpired()
	if c.unleased || !stopped || !slices.ContainsFunc(c.queue(), func(w string) bool { return w != c.waiter() }) {
		return nil
	}
	return c.writeGuard(ctx)
}

func (c *contender) writeGuard(ctx context.Context) error {
	if c.unleased {
		return c.swapMarker(ctx, guardSuffix, guard{ID: c.id, TTL: c.TTL, Sent: time.Since(c.start)}, nil)
	}
	return c.swapMarker(ctx, guardSuffix, guard{ID: c.id, TTL: c.TTL, Leased: true}, c.lasting())
}

// releaseGuard replaces the guard with an empty delete marker. An account that is over its quota accepts a marker only
// if it replaces an older revision. In a bucket with history that requires a purge, so releaseGuard falls back to one.
func (c *contender) releaseGuard(ctx context.Context) error {
	err := c.swap(ctx, &natskv.Entry{Key: c.Key + guardSuffix, Operation: kv.Delete})
	if natskv.Permanent(err) && !natskv.WrongRevision(err) {
		err = c.swap(ctx, &natskv.Entry{Key: c.Key + guardSuffix, Operation: kv.Purge})
	}
	return err
}

// renewed returns the time at which this contender sent its last confirmed renewal. Call it only while this contender
// holds the lock.
func (c *contender) renewed() time.Time {
	if c.unleased {
		return c.start.Add(c.currentGuard().Sent)
	}
	return c.lease.renewed
}

func (c *contender) writeValue(ctx context.Context, token uint64) error {
	header := c.lasting()
	if c.unleased {
		header.Set(claimHeader, claim{c.id, c.TTL, token}.String())
	} else {
		header.Set(api.HeaderLease, c.lease.id)
	}
	return c.swap(ctx, &natskv.Entry{Key: c.Key, Value: c.Value, Header: header})
}

// lasting returns the header that exempts a write from the bucket's TTL, if the bucket has one and allows that.
func (c *contender) lasting() nats.Header {
	if c.bucket.Info.Config.MaxAge > 0 && !c.valueExpires() {
		return nats.Header{jetstream.MsgTTLHeader: {"never"}}
	}
	return nats.Header{}
}

// valueExpires reports whether the bucket's TTL can remove the lock's key. Normally the key is written with a per-message
// TTL of "never". That is impossible if the bucket disallows per-message TTLs, and unsafe if it keeps history: the value
// would outlive the delete marker that released the lock, and the lock would appear to be held again.
func (c *contender) valueExpires() bool {
	cfg := &c.bucket.Info.Config
	return cfg.MaxAge > 0 && (!cfg.AllowMsgTTL || cfg.MaxMsgsPerSubject > 1)
}

// waiter returns this contender's entry in the queue; see queueOf.
func (c *contender) waiter() string {
	return fmt.Sprintf("%s %.*s", c.id, waiterNameMax, strings.ToValidUTF8(string(c.Value), "?"))
}

// enqueue joins the queue. A contender that was dropped from it has missed its turn, for example during a failover, and
// returns to the front.
func (c *contender) enqueue(ctx context.Context) {
	c.editQueue(ctx, func(ids []string) []string {
		if len(ids) >= queueMax || slices.Contains(ids, c.waiter()) {
			return ids
		}
		if c.queued {
			return slices.Insert(ids, 0, c.waiter())
		}
		return append(ids, c.waiter())
	})
	c.queued = c.queued || slices.Contains(c.queue(), c.waiter())
}

// editQueue adds or removes waiters in the lock's queue. It ignores failures, because the queue affects only the order
// in which waiters get the lock, not mutual exclusion.
func (c *contender) editQueue(ctx context.Context, edit func([]string) []string) {
	ctx, cancel := context.WithTimeout(ctx, min(c.js.Timeout(), c.TTL/renewalsPerTTL))
	defer cancel()
	for {
		before := c.queue()
		after := edit(slices.Clone(before))
		if len(after) == len(before) || !natskv.WrongRevision(c.swapMarker(ctx, queueSuffix, after, nil)) {
			return
		}
	}
}

// leave gives up the lock or the place in the queue, and stops the watches.
func (c *contender) leave() error {
	defer c.stop()
	watching := true
	return c.js.Release(c.TTL, func(ctx context.Context) error {
		if !watching { // In a new epoch, the revisions that were seen may be those of another holder.
			if err := c.refresh(ctx); err != nil {
				return err
			}
		}
		watching = false
		return c.withdraw(ctx)
	})
}

// withdraw undoes the contender's writes. It can be repeated.
func (c *contender) withdraw(ctx context.Context) error {
	if len(c.unanswered) > 0 {
		_ = natskv.Retry{While: func(err error) bool { return c.transient(ctx, err) }}.Do(ctx, func() error {
			return c.attempts.Do(ctx, c.settle) // If it fails, so do the requests below.
		})
	}
	c.editQueue(ctx, func(ids []string) []string {
		return slices.DeleteFunc(ids, func(id string) bool { return id == c.waiter() })
	})
	for {
		var err error
		// Delete the lock's key before releasing the guard, so that the fencing token is invalid before the next holder
		// starts.
		switch g := c.currentGuard(); {
		case c.lease.id != "" && !c.lease.irrevocable:
			err = c.attempts.Do(ctx, c.revokeLease)
		case c.owns():
			err = c.attempts.Do(ctx, func(ctx context.Context) error { return c.swap(ctx, &natskv.Entry{Key: c.Key, Operation: kv.Delete}) })
		case g.ID == c.id && g.TTL != 0:
			err = c.attempts.Do(ctx, c.releaseGuard)
		default:
			return nil
		}
		if err != nil && !natskv.WrongRevision(err) {
			if ctx.Err() != nil || !c.transient(ctx, err) {
				return err
			}
			c.sleep(ctx, time.Now().Add(retryPause))
		}
	}
}
