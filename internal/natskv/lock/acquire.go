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

const (
	// TTLMin leaves time to renew and to stop a command.
	TTLMin = time.Second

	// Forever is the Options.Wait of a contender that never gives up.
	Forever time.Duration = -1

	retryPause = 100 * time.Millisecond

	// turn staggers the attempts to take a free lock: a contender waits one turn for each waiter ahead of it in the
	// queue. It waits at most turnsMax turns, because those waiters may be dead.
	turn     = 500 * time.Millisecond
	turnsMax = 4
	queueMax = 64

	waiterNameMax = 48 // characters of a waiter's value in the queue
)

// Options describe a contender.
type Options struct {
	Bucket, Key string
	Value       []byte
	TTL         time.Duration
	Wait        time.Duration     // how long to wait for another holder, or Forever
	Notify      func(text string) // reports progress to the user
}

// contender is one attempt to acquire and hold a lock.
type contender struct {
	*state
	Options
	js        natskv.API
	attempts  *natskv.Attempts
	id        string
	start     time.Time
	opened    time.Time // when the bucket's information was read
	notBefore time.Time // a previous holder, whose guard this contender overwrote, may run until then
	queued    bool      // it has had a place in the queue

	unleased bool  // a lease cannot be used for this lock, so the holder renews the guard
	lease    lease // zero unless this contender has a lease
}

// open returns the state of a lock. It retries during a failover until a deadline, if that is not zero.
func open(ctx context.Context, js natskv.API, bucket, key string, until time.Time, notify func(string)) (*state, error) {
	if err := checkKey(key); err != nil {
		return nil, err
	}
	var s *state
	retrying := func(err error) { notify(fmt.Sprintf("cannot open bucket %s yet, will retry: %v", bucket, err)) }
	err := js.Persist(ctx, until, retrying, func() error {
		b, err := openBucket(ctx, js, bucket)
		if err == nil {
			s, err = newState(ctx, b, key)
			err = b.Resolve(ctx, err)
		}
		return err
	})
	return s, err
}

func checkKey(key string) error {
	if !kv.ValidKey(key) {
		return jetstream.ErrInvalidKey
	}
	if strings.Contains(key+".", "._cleat.") {
		return errInvalid.Errorf("invalid key %q: the token _cleat is reserved for the lock's own keys", key)
	}
	return nil
}

// openBucket rejects a bucket that is a mirror, because a mirror may lag behind its origin.
func openBucket(ctx context.Context, js natskv.API, bucket string) (*natskv.Bucket, error) {
	b, err := natskv.Open(ctx, js, bucket)
	if err == nil && b.Info.Config.Mirror != nil {
		return nil, ErrMirror.Errorf("bucket %s mirrors stream %s and may lag behind it", bucket, b.Info.Config.Mirror.Name)
	}
	return b, err
}

// Acquire waits for a lock and then renews it until Release. It fails with ErrHeld if it gives up.
func Acquire(ctx context.Context, js natskv.API, o Options) (*Lock, error) {
	c := &contender{Options: o, js: js, id: nuid.Next(), start: time.Now()}
	var until time.Time
	if o.Wait != Forever {
		until = c.start.Add(o.Wait)
	}
	s, err := open(ctx, c.js, o.Bucket, o.Key, until, o.Notify)
	if err != nil {
		return nil, err
	}
	c.state, c.opened = s, time.Now()
	if limit := s.bucket.Info.Config.MaxAge; limit > 0 && limit < c.TTL {
		if limit < TTLMin {
			s.stop()
			return nil, errInvalid.Errorf("bucket %s removes keys after %s, but a lock needs at least %s", o.Bucket, limit, TTLMin)
		}
		c.TTL = limit
		c.Notify(fmt.Sprintf("the lock's TTL is %s, because bucket %s removes keys after that time", limit, o.Bucket))
	}
	c.attempts, c.unleased = c.js.Attempts(c.TTL), c.valueExpires()
	if err := c.wait(ctx); err != nil {
		_ = c.leave() // Whatever remains expires.
		return nil, err
	}
	return hold(c), nil
}

func (c *contender) name() string { return c.Bucket + " > " + c.Key }

// wait returns nil once the contender holds the lock.
func (c *contender) wait(ctx context.Context) error {
	var failure error // of the last request, if the cluster was unavailable
	announced, warned := false, false
	for {
		var err error
		wake, failover := c.turnAt(), c.js.Attempt()
		free := !c.occupied() && !time.Now().Before(wake)
		switch expired := c.Wait != Forever && time.Since(c.start) >= c.Wait; {
		case ctx.Err() != nil && announced && !free:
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
		case expired && !c.abandoned():
			return ErrHeld.Errorf("%s is %s", c.name(), c.holder())
		default:
			if !announced {
				announced = true
				c.Notify(fmt.Sprintf("waiting for %s, which is %s", c.name(), c.holder()))
			}
			c.enqueue(ctx)
			if c.occupied() { // The value may expire without a marker, which no watch reports.
				wake = time.Now().Add(c.TTL)
			}
			if end := c.start.Add(c.Wait); c.Wait != Forever && !expired && end.Before(wake) {
				wake = end
			}
		}
		if changed := c.sleep(ctx, wake); c.interrupted || !changed && c.occupied() {
			err = c.refresh(ctx)
		}
		switch failure = nil; {
		case err == nil, natskv.Conflict(err), ctx.Err() != nil:
		case !c.transient(ctx, err):
			return err
		default:
			if failure = err; !warned && c.Wait != 0 {
				warned = true
				c.Notify(fmt.Sprintf("cannot acquire %s yet, will retry: %v", c.name(), err))
			}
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
	case c.Wait != Forever && time.Since(c.start) >= c.Wait:
		ahead = 0 // A free lock is never reported as held.
	case ahead < 0:
		ahead = len(queue)
	}
	free := later(c.expiry(), c.lostHolderExpiry())
	return free.Add(time.Duration(min(ahead, turnsMax)) * turn)
}

// lostHolderExpiry returns the time by which a holder has stopped if a new history dropped its keys.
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
	switch {
	case c.plain() && c.leaseID() == "":
		return "occupied by a value that is not a lock"
	case c.value.Exists():
		return fmt.Sprintf("held by %.80q", c.value.Value)
	case time.Now().Before(c.lostHolderExpiry()):
		return "possibly held, for up to one TTL, by a process from before the bucket lost data"
	}
	return "held by another process"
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
		case !natskv.Conflict(err):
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
	case natskv.Conflict(err) && !c.owns():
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
	if natskv.Refused(err) && !natskv.Conflict(err) {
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
		if len(after) == len(before) || !natskv.Conflict(c.swapMarker(ctx, queueSuffix, after, nil)) {
			return
		}
	}
}

// leave gives up the lock or the place in the queue, and stops the watches.
func (c *contender) leave() error {
	defer c.stop()
	ctx, cancel := context.WithTimeout(context.Background(), min(c.js.Timeout(), c.TTL))
	defer cancel()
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
		if err != nil && !natskv.Conflict(err) {
			if ctx.Err() != nil || !c.transient(ctx, err) {
				return err
			}
			c.sleep(ctx, time.Now().Add(retryPause))
		}
	}
}
