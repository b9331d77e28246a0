package lock

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// cleanupWait is how long a call that has given up waits for its release, which then continues in the background.
	cleanupWait = 500 * time.Millisecond

	// pollFor is how long one request waits for a change of a ticket's state.
	pollFor = time.Minute

	// watchAfter is how long a lock is held before its holder asks to be told of a takeover. A shorter hold takes only
	// two requests.
	watchAfter = 250 * time.Millisecond
)

var errPlaceLost = &natskv.Kind{Class: natskv.ClassUnavailable, Text: "the place in the queue was lost"}

// ticket is a contender on the server: a lease that waits for a lock or holds it. Each ticket has a fresh id, so
// a delayed release cannot end a later hold.
type ticket struct {
	*call
	bucket  *natskv.Bucket
	id      string
	changed chan struct{}

	known      bool // the server may know the ticket, so it must be released
	unanswered bool // an acquire may still be on its way, so the release must retire the id

	mu struct {
		sync.Mutex
		ticketState
		lock *Lock // once the caller has it
	}
}

// acquireOnServer takes tickets until one of them gets the lock.
func (c *call) acquireOnServer(ctx context.Context, b *natskv.Bucket) (l *Lock, err error) {
	again := func(err error) bool { return errors.Is(err, errPlaceLost) || errors.Is(err, ErrSlow) }
	err = natskv.Retry{While: again, Until: c.until(), Retrying: c.warn}.Do(ctx, func() (err error) {
		t := &ticket{call: c, bucket: b, id: nuid.Next(), changed: make(chan struct{}, 1)}
		if err = t.join(ctx); err == nil {
			l, err = t.await(ctx)
		}
		if err != nil {
			return t.abandon(ctx, err)
		}
		return nil
	})
	return l, err
}

// retry returns the policy for the ticket's requests, all of which can be repeated.
func (t *ticket) retry() natskv.Retry {
	return natskv.Retry{While: func(err error) bool {
		return !t.js.Conn().IsClosed() && (natskv.Temporary(err) || natskv.Classify(err) == natskv.ClassNoResponder)
	}}
}

// join takes the lock or a place in its queue, and starts the renewals.
func (t *ticket) join(ctx context.Context) error {
	req := api.LockAcquireRequest{ID: t.id, TTL: t.leaseTTL(), Data: t.Value, Try: t.Wait == 0, Epoch: t.epoch, HolderTTL: t.holderTTL}
	if utf8.Valid(t.Value) {
		req.Value, req.Data = string(t.Value), nil
	}
	err := t.requestPlace(ctx, &req)
	if s := t.state(); err == nil && s.State == api.LockBusy && probablyFree(s.Reason) {
		req.Try = false
		err = t.requestPlace(ctx, &req)
	}
	switch s := t.state(); {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return jetstream.ErrBucketNotFound
	case err != nil:
		return err
	case s.State == api.LockBusy:
		return ErrHeld
	default:
		t.renewals().add(t, s.renewed)
		return nil
	}
}

// requestPlace sends an acquire until it is answered.
func (t *ticket) requestPlace(ctx context.Context, req *api.LockAcquireRequest) error {
	began, attempts, retry := time.Now(), t.js.Attempts(t.TTL), t.retry()
	retry.Until, retry.Retrying = t.until(), t.warn
	return retry.Do(ctx, func() error {
		if err := ctx.Err(); err != nil {
			return err
		}
		var reply api.LockResponse
		sent := time.Now()
		err := attempts.Do(ctx, func(ctx context.Context) error {
			return t.js.With(attempts).Extension(ctx, t.subject("ACQUIRE"), t.bucket.Info.Config.Name, req, &reply)
		})
		t.unanswered = t.unanswered || attempts.Repeated() || err != nil && !natskv.NoEffect(err)
		t.known = t.known || t.unanswered || err == nil && reply.State != api.LockBusy
		switch {
		case err == nil:
			t.update(reply.LockStatus, reply.Epoch, sent)
		case t.epoch != "" && errors.Is(err, jetstream.ErrStreamNotFound) && time.Since(began) < renewalIntervalMax:
			return errPlaceLost // A waiter outlasts a bucket that is deleted and at once created again.
		}
		return err
	})
}

// probablyFree reports whether the server is only making sure that a lock is free. Even a call that does not wait sits
// that out, because it could otherwise never take such a lock.
func probablyFree(reason string) bool {
	return reason == api.LockReasonAbandoned || reason == api.LockReasonTurn || reason == api.LockReasonEpoch
}

// await waits until the ticket holds the lock.
func (t *ticket) await(ctx context.Context) (*Lock, error) {
	if l := t.hold(); l != nil {
		return l, nil
	}
	polling, stop := context.WithCancel(ctx)
	defer stop()
	go t.poll(polling, 0)
	var end, slow <-chan time.Time
	if t.Wait != Forever {
		end = time.After(time.Until(t.until()))
	}
	for {
		switch s := t.state(); {
		case ctx.Err() != nil && s.State == api.LockWaiting:
			return nil, ErrHeld
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case s.State == api.LockLost:
			return nil, errPlaceLost
		case s.failure != nil && (t.expired() || !t.retry().While(s.failure)):
			return nil, s.failure
		case s.State == api.LockHeld:
			if l := t.hold(); l != nil {
				return l, nil
			} else if slow == nil {
				slow = time.After(t.TTL)
			}
		case t.expired() && !probablyFree(s.Reason):
			return nil, ErrHeld
		case s.failure != nil:
			t.warn(s.failure)
		default:
			t.announce(s.Reason == api.LockReasonOccupied, func() string { return t.holder(ctx) })
			if t.blockedByData(ctx) && t.dataStays(ctx) {
				return nil, ErrHeld
			}
		}
		select {
		case <-t.changed:
		case <-end:
		case <-ctx.Done():
		case <-slow:
			return nil, ErrSlow
		}
	}
}

// hold returns the lock if the ticket has it, with at least half of its TTL left. Getting the lock does not restart the
// lease, so after an outage the caller has to wait for a renewal.
func (t *ticket) hold() *Lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.State != api.LockHeld || time.Since(t.mu.renewed) >= t.TTL/2 {
		return nil
	}
	l := newLock(t.Options, t.id, t.mu.Lease, t.mu.Token, t.mu.renewed)
	watching, stop := context.WithCancel(l.lost)
	watch := time.AfterFunc(watchAfter, func() { t.renewals().watch(func() { t.poll(watching, l.Token) }) })
	context.AfterFunc(l.lost, func() { t.renewals().remove(t) })
	l.release = func() error {
		watch.Stop()
		stop()
		return t.release()
	}
	t.mu.lock = l
	return l
}

// poll has the server report when the ticket no longer has a token, which is 0 for a waiter. It only saves time: the
// next renewal reports the same.
func (t *ticket) poll(ctx context.Context, token uint64) {
	req := api.LockWaitRequest{ID: t.id, Token: token, Lease: t.state().Lease, Wait: pollFor}
	for backoff := (natskv.Backoff{Max: renewalIntervalMax}); ; {
		var reply api.LockResponse
		sent := time.Now()
		err := t.js.LongPoll(ctx, t.subject("WAIT"), pollFor, req, &reply)
		if err == nil {
			t.update(reply.LockStatus, reply.Epoch, time.Time{})
		}
		if time.Since(sent) > backoff.Max {
			backoff.Reset()
		}
		if s := t.state(); s.State == api.LockLost || s.Token != token || err != nil && !t.retry().While(err) || !backoff.Sleep(ctx) {
			return
		}
	}
}

func (t *ticket) state() ticketState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.ticketState
}

// update records a reply. sent is the time of its request if that renews the lease, and otherwise zero.
func (t *ticket) update(status api.LockStatus, epoch string, sent time.Time) {
	defer loop.Wake(t.changed)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.ticketState = t.mu.after(report{status, epoch, sent, time.Now()})
	switch l := t.mu.lock; {
	case l == nil:
	case t.mu.State != api.LockLost:
		l.noteRefusal(t.mu.failure)
		l.extend(t.mu.renewed)
	case time.Now().Before(l.GiveUpAt()):
		l.lose(ErrTaken.Errorf("lost %s: another client changed or deleted it, or its lease was ended", t.name()))
	default:
		l.lose(l.expired())
	}
}

// fail records the error of a renewal.
func (t *ticket) fail(err error) {
	defer loop.Wake(t.changed)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.failure = err
	if t.mu.lock != nil {
		t.mu.lock.noteRefusal(err)
	}
}

// holder says why the ticket does not have the lock.
func (t *ticket) holder(ctx context.Context) string {
	if t.state().Reason == api.LockReasonOccupied {
		return occupiedByData
	}
	e, err := t.bucket.Last(ctx, t.Key)
	s := t.state()
	if err != nil || s.Lease != "" && leaseOf(e) == s.Lease { // The user need not be allowed to read the key.
		e = new(natskv.Entry)
	}
	return describe(e, s.Reason == api.LockReasonEpoch)
}

// dataStays reports whether the key holds lasting data. It assumes so if the user may not read the key.
func (t *ticket) dataStays(ctx context.Context) bool {
	e, err := t.bucket.Last(ctx, t.Key)
	return natskv.Denied(err) || err == nil && isLastingData(t.bucket, e)
}

// abandon releases a ticket that the caller will not get, and returns the error to report.
func (t *ticket) abandon(ctx context.Context, cause error) error {
	s := t.state()
	t.epoch, t.holderTTL = cmp.Or(s.waitedIn, t.epoch), max(t.holderTTL, s.HolderTTL)
	brief, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupWait)
	defer cancel()
	if t.known {
		released, done := context.WithCancel(brief)
		defer func() { <-released.Done() }()
		go func() {
			defer done()
			_ = t.release() // Otherwise the ticket expires.
		}()
	}
	switch {
	case !errors.Is(cause, ErrHeld):
		return cause
	case ctx.Err() != nil:
		return ErrHeld.Errorf("%s is %s: %w", t.name(), t.holder(brief), ctx.Err())
	}
	return ErrHeld.Errorf("%s is %s", t.name(), t.holder(ctx))
}
