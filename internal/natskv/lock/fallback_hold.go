package lock

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// hold returns the lock that the contender has claimed, and starts to renew it.
func (c *contender) hold() *Lock {
	l := newLock(c.Options, c.id, c.leaseID(), c.value.Revision, c.renewed())
	ctx, stop := context.WithCancel(l.lost)
	var keeping sync.WaitGroup
	keeping.Go(func() { c.keep(ctx, l) })
	l.release = func() error {
		stop()
		keeping.Wait()
		return c.leave()
	}
	return l
}

// keep renews the lock until ctx is done or the lock is lost.
func (c *contender) keep(ctx context.Context, l *Lock) {
	// This process got the lock although other waiters were ahead of it, so they may be dead. Remove them from the
	// queue. Those that are alive add themselves again.
	c.editQueue(ctx, func(ids []string) []string { return ids[slices.Index(ids, c.waiter())+1:] })

	var retryAt time.Time
	for ctx.Err() == nil {
		if err := c.check(l); err != nil {
			l.lose(err)
			c.restoreGuard()
			return
		}
		l.extend(c.renewed())
		if c.interrupted && time.Since(l.renewed()) < c.TTL/renewalsPerTTL { // A due renewal comes first.
			c.interrupted = c.attempts.Do(ctx, c.checkHistory) != nil
			if !c.interrupted {
				continue
			}
		}
		if c.sleep(ctx, later(retryAt, l.renewed().Add(c.TTL/renewalsPerTTL))) || ctx.Err() != nil {
			continue
		}
		err := c.attempts.Do(ctx, func(ctx context.Context) error { return c.renew(ctx, l.Token) })
		l.noteRefusal(err)
		if err != nil {
			retryAt = time.Now().Add(min(retryPause, c.TTL/20))
		}
	}
}

// check returns an error if the lock was taken from its holder.
func (c *contender) check(l *Lock) error {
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

// renew makes one attempt to renew the lock. A write that times out may still be applied. The holder then learns of it
// from its watch, or from a conflict on the next attempt.
func (c *contender) renew(ctx context.Context, token uint64) error {
	if !c.unleased {
		return c.keepLease(ctx)
	}
	// Rewrite the lock's key if the bucket's TTL could remove it before the new guard expires.
	if c.valueExpires() && time.Since(c.value.since)+c.TTL > c.bucket.Info.Config.MaxAge {
		if err := c.writeValue(ctx, token); err != nil {
			return err
		}
	}
	if err := c.writeGuard(ctx); !natskv.WrongRevision(err) {
		return err
	}
	return nil // The lock's keys have been reread, and keep checks them next.
}
