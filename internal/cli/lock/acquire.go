package lock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	// TTLMin leaves time to renew and to stop a command.
	TTLMin = time.Second

	// Forever is the Options.Wait of a contender that never gives up.
	Forever time.Duration = -1

	retryPause = 100 * time.Millisecond
	attemptMin = 400 * time.Millisecond

	// turn staggers the attempts to take a free lock: a contender waits one turn for each waiter ahead of it in the
	// queue. It waits at most turnsMax turns, because those waiters may be dead.
	turn     = 500 * time.Millisecond
	turnsMax = 4
	queueMax = 64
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
	session *cli.Session
	id      string
	start   time.Time
	opened  time.Time // when the bucket's information was read
	failing time.Time // since when attempts have failed on the current server; zero after a success
}

// open returns the state of a lock. It rejects a bucket that is a mirror, because a mirror may lag behind its origin.
func open(ctx context.Context, session *cli.Session, bucket, key string) (*state, error) {
	if !kv.ValidKey(key) {
		return nil, jetstream.ErrInvalidKey
	}
	if strings.Contains(key+".", "._cleat.") {
		return nil, cli.Usagef("invalid key %q: the token _cleat is reserved for the lock's own keys", key)
	}
	b, err := natskv.Open(ctx, session.JS, bucket)
	if err != nil {
		return nil, err
	}
	if m := b.Info.Config.Mirror; m != nil {
		return nil, &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("bucket %s mirrors stream %s and may lag behind it", bucket, m.Name),
			Hints: []string{"use the origin bucket, with --js-domain DOMAIN if it is in another domain"}}
	}
	return newState(ctx, b, key)
}

// Acquire waits for a lock and then renews it until Release. It fails with cli.ExitConflict if it gives up.
func Acquire(ctx context.Context, session *cli.Session, o Options) (*Lock, error) {
	start := time.Now()
	s, err := open(ctx, session, o.Bucket, o.Key)
	for inFailover(session, err) && ctx.Err() == nil && (o.Wait == Forever || time.Since(start) < o.Wait) {
		o.Notify(fmt.Sprintf("cannot open bucket %s yet, will retry: %v", o.Bucket, err))
		time.Sleep(retryPause)
		s, err = open(ctx, session, o.Bucket, o.Key)
	}
	if err != nil {
		return nil, err
	}
	c := &contender{state: s, Options: o, session: session, id: nuid.Next(), start: start, opened: time.Now()}
	if limit := s.bucket.Info.Config.MaxAge; limit > 0 && limit < c.TTL {
		if limit < TTLMin {
			s.stop()
			return nil, cli.Usagef("bucket %s removes keys after %s, but a lock needs at least %s", o.Bucket, limit, TTLMin)
		}
		c.TTL = limit
		c.Notify(fmt.Sprintf("the lock's TTL is %s, because bucket %s removes keys after that time", limit, o.Bucket))
	}
	if err := c.wait(ctx); err != nil {
		_ = c.leave() // Whatever remains expires.
		return nil, err
	}
	return hold(c), nil
}

// inFailover reports whether an error is one that a failover causes.
func inFailover(session *cli.Session, err error) bool {
	var api *jetstream.APIError
	return errors.As(err, &api) && api.ErrorCode == natskv.CodeUnavailable || errors.Is(err, nats.ErrDisconnected) ||
		errors.Is(err, context.DeadlineExceeded) && cli.ExitCode(session.Explain(err)) != cli.ExitAuth
}

// attempt calls fn with a short timeout, because a request to a failed leader is never answered and the holder must
// reach the next leader within its TTL.
func (c *contender) attempt(ctx context.Context, fn func(context.Context) error) error {
	began := time.Now()
	short, cancel := context.WithTimeout(ctx, min(c.session.Timeout, max(c.TTL/10, attemptMin)))
	defer cancel()
	err := fn(short)
	switch {
	case err == nil, natskv.Conflict(err), ctx.Err() != nil:
		c.failing = time.Time{}
		return err
	case c.failing.IsZero():
		c.failing = began
	}
	if c.bucket.Failover(err, time.Since(c.failing) >= c.TTL/10*3) {
		c.failing = time.Time{}
	}
	return err
}

func (c *contender) name() string { return c.Bucket + " > " + c.Key }

// wait returns nil once the contender holds the lock.
func (c *contender) wait(ctx context.Context) error {
	var failure error // of the last request, if the cluster was unavailable
	announced, warned := false, false
	for {
		var err error
		wake := c.turnAt()
		free := !c.foreign() && !time.Now().Before(wake)
		switch expired := c.Wait != Forever && time.Since(c.start) >= c.Wait; {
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
			return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s is %s", c.name(), c.holder())}
		default:
			if !announced {
				announced = true
				c.Notify(fmt.Sprintf("waiting for %s, which is %s", c.name(), c.holder()))
			}
			c.enqueue(ctx)
			if c.foreign() { // The value may expire without a marker, which no watch reports.
				wake = time.Now().Add(c.TTL)
			}
			if end := c.start.Add(c.Wait); c.Wait != Forever && !expired && end.Before(wake) {
				wake = end
			}
		}
		if !c.sleep(ctx, wake) && c.foreign() {
			err = c.read(ctx, c.Key)
		}
		switch failure = nil; {
		case err == nil, natskv.Conflict(err), ctx.Err() != nil:
		case !c.transient(err):
			return err
		default:
			if failure = err; !warned && c.Wait != 0 {
				warned = true
				c.Notify(fmt.Sprintf("cannot acquire %s yet, will retry: %v", c.name(), err))
			}
			c.bucket.Failover(err, true)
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
func (c *contender) transient(err error) bool {
	var api *jetstream.APIError
	switch {
	case c.session.Conn.IsClosed(), cli.ExitCode(c.session.Explain(err)) == cli.ExitAuth, errors.Is(err, nats.ErrMaxPayload):
		return false
	case errors.As(err, &api):
		return api.ErrorCode == natskv.CodeUnavailable
	case errors.Is(err, nats.ErrNoResponders):
		ctx, cancel := context.WithTimeout(context.Background(), c.session.Timeout)
		defer cancel()
		_, err := natskv.Open(ctx, c.session.JS, c.Bucket)
		return !errors.Is(err, jetstream.ErrBucketNotFound)
	}
	return true
}

// turnAt returns the earliest time at which this contender may try to take the lock. The result is valid until one of
// the lock's keys changes.
func (c *contender) turnAt() time.Time {
	if c.currentLease().ID == c.id { // An earlier attempt took the lease but did not finish the claim.
		return c.start
	}
	queue := c.queue()
	ahead := slices.Index(queue, c.id)
	switch {
	case c.Wait != Forever && time.Since(c.start) >= c.Wait:
		ahead = 0 // A free lock is never reported as held.
	case ahead < 0:
		ahead = len(queue)
	}
	return c.expiry().Add(time.Duration(min(ahead, turnsMax)) * turn)
}

// abandoned reports whether the server's timestamps suggest that the lock's holder is dead. A contender may replace a
// lease only after watching it stay unchanged for one TTL. For an abandoned lock it waits that long even with
// --no-wait, which could otherwise never take the lock from a crashed holder.
func (c *contender) abandoned() bool {
	ttl := c.currentLease().TTL
	if c.foreign() || ttl == 0 {
		return !c.foreign()
	}
	opened := c.bucket.Info.TimeStamp
	if opened.IsZero() {
		opened = c.opened
	}
	return opened.Add(time.Since(c.opened)).Sub(c.lease.Created) > ttl
}

func (c *contender) holder() string {
	switch {
	case c.foreign():
		return "occupied by a value that cleat lock and cleat elect did not write"
	case c.value.Exists():
		return fmt.Sprintf("held by %.80q", c.value.Value)
	}
	return "held by another process"
}

// claim takes the lock. It writes the lease key and then the lock's own key, whose new revision is the fencing token.
func (c *contender) claim(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.session.Timeout)
	defer cancel()
	if err := c.renew(ctx); err != nil {
		return err
	}
	fresh := func() bool { return time.Since(c.renewed()) < c.TTL/2 }
	err := c.writeValue(ctx, 0)
	if natskv.Conflict(err) && !c.foreign() && fresh() { // The watch had not yet reported the previous holder's release.
		err = c.writeValue(ctx, 0)
	}
	if err == nil && !fresh() {
		return errors.New("the server took more than half of the lock's TTL to respond; use a longer --ttl")
	}
	return err
}

func (c *contender) renew(ctx context.Context) error {
	return c.swapMarker(ctx, leaseSuffix, lease{ID: c.id, TTL: c.TTL, Sent: time.Since(c.start)})
}

// renewed returns the time at which this contender sent its last confirmed lease renewal. Call it only while this
// contender owns the lease.
func (c *contender) renewed() time.Time { return c.start.Add(c.currentLease().Sent) }

func (c *contender) writeValue(ctx context.Context, token uint64) error {
	header := claim{c.id, c.TTL, token}.header()
	if c.bucket.Info.Config.MaxAge > 0 && !c.valueExpires() {
		header.Set(jetstream.MsgTTLHeader, "never")
	}
	return c.swap(ctx, &natskv.Entry{Key: c.Key, Value: c.Value, Header: header})
}

// valueExpires reports whether the bucket's TTL can remove the lock's key. Normally the key is written with a per-message
// TTL of "never". That is impossible if the bucket disallows per-message TTLs, and unsafe if it keeps history: the value
// would outlive the delete marker that released the lock, and the lock would appear to be held again.
func (c *contender) valueExpires() bool {
	cfg := &c.bucket.Info.Config
	return cfg.MaxAge > 0 && (!cfg.AllowMsgTTL || cfg.MaxMsgsPerSubject > 1)
}

// enqueue joins the queue.
func (c *contender) enqueue(ctx context.Context) {
	c.editQueue(ctx, func(ids []string) []string {
		if len(ids) >= queueMax || slices.Contains(ids, c.id) {
			return ids
		}
		return append(ids, c.id)
	})
}

// editQueue adds or removes waiters in the lock's queue. It ignores failures, because the queue affects only the order
// in which waiters get the lock, not mutual exclusion.
func (c *contender) editQueue(ctx context.Context, edit func([]string) []string) {
	ctx, cancel := context.WithTimeout(ctx, min(c.session.Timeout, c.TTL/renewalsPerTTL))
	defer cancel()
	for {
		before := c.queue()
		after := edit(slices.Clone(before))
		if len(after) == len(before) || !natskv.Conflict(c.swapMarker(ctx, queueSuffix, after)) {
			return
		}
	}
}

// leave gives up the lock or the place in the queue, and stops the watches.
func (c *contender) leave() error {
	defer c.stop()
	ctx, cancel := context.WithTimeout(context.Background(), min(c.session.Timeout, c.TTL))
	defer cancel()
	c.editQueue(ctx, func(ids []string) []string {
		return slices.DeleteFunc(ids, func(id string) bool { return id == c.id })
	})
	for {
		var err error
		switch l := c.currentLease(); {
		// Delete the lock's key before releasing the lease, so that the fencing token is invalid before the next holder
		// starts.
		case claimOf(c.value.Entry).id == c.id:
			err = c.attempt(ctx, func(ctx context.Context) error { return c.swap(ctx, &natskv.Entry{Key: c.Key, Operation: kv.Delete}) })
		case l.ID == c.id && l.TTL != 0:
			err = c.attempt(ctx, func(ctx context.Context) error { return c.swapMarker(ctx, leaseSuffix, lease{ID: c.id}) })
		default:
			return nil
		}
		if err != nil && !natskv.Conflict(err) {
			if ctx.Err() != nil || !c.transient(err) {
				return err
			}
			c.sleep(ctx, time.Now().Add(retryPause))
		}
	}
}
