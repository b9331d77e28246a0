package lock

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// renewalsPerTTL is how often a holder renews its lock within one TTL. At this rate, it has more than half of the TTL
// left to retry during a failover.
const renewalsPerTTL = 5

// Lock is a held lock.
type Lock struct {
	Token uint64 // higher than that of every earlier holder

	c       *contender
	lease   string // "" for an unleased lock
	lost    context.Context
	lose    context.CancelCauseFunc
	stop    context.CancelFunc
	stopped chan struct{}
	extends chan struct{}

	mu struct {
		sync.Mutex
		renewed time.Time
		refusal error // the server's reason for rejecting the last renewal, unless that was an outage
	}
}

func hold(c *contender) *Lock {
	l := &Lock{Token: c.value.Revision, c: c, lease: c.leaseID(), stopped: make(chan struct{}), extends: make(chan struct{}, 1)}
	l.mu.renewed = c.renewed()
	l.lost, l.lose = context.WithCancelCause(context.Background())
	ctx, stop := context.WithCancel(l.lost)
	l.stop = stop
	go func() {
		defer close(l.stopped)
		l.keep(ctx)
	}()
	return l
}

// Lost is closed when the holder must stop working. Err then says why.
func (l *Lock) Lost() <-chan struct{} { return l.lost.Done() }

// Err returns nil until the lock is lost.
func (l *Lock) Err() error { return context.Cause(l.lost) }

// ErrAt marks the lock as lost if the time t has passed, and returns l.Err.
func (l *Lock) ErrAt(t time.Time) error {
	if !time.Now().Before(t) {
		l.lose(l.expired())
	}
	return l.Err()
}

// Holds reports whether the latest entry of the lock's key shows this holder.
func (l *Lock) Holds(e *natskv.Entry) bool {
	return claimOf(e).id == l.c.id || l.lease != "" && leaseOf(e) == l.lease && e.Revision == l.Token
}

// Extended is signaled after a renewal has moved Deadline.
func (l *Lock) Extended() <-chan struct{} { return l.extends }

// Options returns the options in effect. The bucket's TTL may have shortened the lock's.
func (l *Lock) Options() Options { return l.c.Options }

// Deadline returns the time by which the holder must have stopped all work unless the lease is renewed: 90% of the TTL
// after the last renewal. The other 10% is a margin for scheduling delays and for clocks that run at different rates.
func (l *Lock) Deadline() time.Time { return l.renewed().Add(l.c.TTL / 10 * 9) }

// GiveUpAt returns the time at which the lock counts as lost unless its lease is renewed. It is earlier than Deadline,
// so that the holder has time to stop in an orderly way.
func (l *Lock) GiveUpAt() time.Time { return l.renewed().Add(l.c.TTL / 4 * 3) }

func (l *Lock) renewed() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.renewed
}

// Release stops the renewals and frees the lock. If Release fails, the lock is freed when its TTL expires.
func (l *Lock) Release() error {
	l.stop()
	<-l.stopped
	return l.c.leave()
}

// keep renews the lock until ctx is done or the lock is lost.
func (l *Lock) keep(ctx context.Context) {
	c := l.c
	// Declare the lock lost from a timer, so that a blocked renewal request cannot delay the notification.
	giveUp := time.AfterFunc(time.Until(l.GiveUpAt()), func() { l.lose(l.expired()) })
	defer giveUp.Stop()

	// This process got the lock although other waiters were ahead of it, so they may be dead. Remove them from the
	// queue. Those that are alive add themselves again.
	c.editQueue(ctx, func(ids []string) []string { return ids[slices.Index(ids, c.waiter())+1:] })

	var retryAt time.Time
	for ctx.Err() == nil {
		if err := l.check(); err != nil {
			l.lose(err)
			c.restoreGuard()
			return
		}
		if c.renewed().After(l.renewed()) && giveUp.Stop() {
			l.extend(c.renewed())
			giveUp.Reset(time.Until(l.GiveUpAt()))
		}
		if c.interrupted && time.Since(l.renewed()) < c.TTL/renewalsPerTTL { // A due renewal comes first.
			if c.interrupted = c.attempts.Do(ctx, c.checkHistory) != nil; !c.interrupted {
				continue
			}
		}
		if c.sleep(ctx, later(retryAt, l.renewed().Add(c.TTL/renewalsPerTTL))) || ctx.Err() != nil {
			continue
		}
		err := c.attempts.Do(ctx, l.renew)
		l.noteRefusal(err)
		if err != nil {
			retryAt = time.Now().Add(min(retryPause, c.TTL/20))
		}
	}
}

// check returns an error if the lock was taken from its holder.
func (l *Lock) check() error {
	c := l.c
	reason := "another client changed or deleted it"
	switch id := c.currentGuard().ID; {
	case !c.unleased && c.leaseExpired():
		return l.expired()
	case c.lease.ended, c.value.Header.Get(api.HeaderLeaseEnd) != "":
		reason = "its lease was ended"
	case !c.owns():
	case !c.unleased:
		if !c.lease.detached && c.value.Revision == l.Token {
			return nil
		}
	case id == c.id:
		return nil
	case id == "":
		reason = "its renewals were removed from the bucket"
	}
	return ErrTaken.Errorf("lost %s: %s", c.name(), reason)
}

// noteRefusal records the outcome of a renewal for the error that reports a lost lock.
func (l *Lock) noteRefusal(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.refusal = nil
	if natskv.Answered(err) && natskv.Refused(err) && !natskv.Conflict(err) {
		l.mu.refusal = err
	}
}

// expired returns the error for a lock that was lost because its lease could not be renewed in time.
func (l *Lock) expired() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.refusal == nil {
		return ErrExpired.Errorf("lost %s: it could not be renewed in time", l.c.name())
	}
	kind := errLeaseRefused
	if l.c.unleased {
		kind = ErrWriteRefused
	}
	return kind.Errorf("lost %s: the server rejected its renewal: %w", l.c.name(), l.mu.refusal)
}

func (l *Lock) extend(renewed time.Time) {
	l.mu.Lock()
	l.mu.renewed = renewed
	l.mu.Unlock()
	loop.Wake(l.extends)
}

// renew makes one attempt to renew the lock. A write that times out may still be applied. The holder then learns of it
// from its watch, or from a conflict on the next attempt.
func (l *Lock) renew(ctx context.Context) error {
	c := l.c
	if !c.unleased {
		return c.keepLease(ctx)
	}
	// Rewrite the lock's key if the bucket's TTL could remove it before the new guard expires.
	if c.valueExpires() && time.Since(c.value.since)+c.TTL > c.bucket.Info.Config.MaxAge {
		if err := c.writeValue(ctx, l.Token); err != nil {
			return err
		}
	}
	if err := c.writeGuard(ctx); !natskv.Conflict(err) {
		return err
	}
	return nil // The lock's keys have been reread, and keep checks them next.
}
