package lock

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// lease is a contender's lease on the server.
type lease struct {
	id      string
	renewed time.Time // when the last confirmed renewal was sent

	ended       bool // a renewal found no such lease
	detached    bool // a renewal found no key attached
	irrevocable bool // the user may not revoke it, so it has to expire
}

// obtainLease gives the contender a lease that it has just renewed, which proves that the user may renew it. If the
// server refuses, the contender continues unleased.
func (c *contender) obtainLease(ctx context.Context) (err error) {
	if c.unleased {
		return nil
	}
	if c.lease.id == "" {
		var granted api.LeaseInfo
		granted, err = c.js.GrantLease(ctx, c.Bucket, c.leaseTTL())
		c.lease.id = granted.ID
	}
	if err == nil {
		sent := time.Now()
		if _, err = c.js.RenewLease(ctx, c.Bucket, c.lease.id); err == nil {
			c.lease.renewed = sent
		} else if natskv.LeaseEnded(err) {
			c.lease = lease{}
			return ErrSlow
		}
	}
	if natskv.Permanent(err) {
		c.unleased = true
		return nil
	}
	return err
}

// keepLease renews the lease of a held lock. The renewal counts only if the lock's key is still attached to the lease.
// A holder whose watch has not yet reported the key's deletion therefore still stops within the TTL that its successor
// waits.
func (c *contender) keepLease(ctx context.Context) error {
	sent := time.Now()
	switch reply, err := c.js.RenewLease(ctx, c.Bucket, c.lease.id); {
	case natskv.LeaseEnded(err):
		c.lease.ended = true
		return nil
	case err != nil:
		return err
	case reply.Keys == 0:
		c.lease.detached = true
		return nil
	}
	c.lease.renewed = sent
	_ = c.read(ctx, c.Key+guardSuffix) // Compaction removes the guard without an event. The next renewal reads it again.
	// A waiter from before 0.4 measures the TTL from the guard's last write, so it would not wait after a forced
	// takeover. Keep rewriting the guard while such a waiter is queued.
	released := func(waiter string) bool { return !strings.Contains(waiter, " ") }
	if c.currentGuard().ID != c.id || slices.ContainsFunc(c.queue(), released) {
		_ = c.writeGuard(ctx) // A failure is harmless: the lease holds the lock, and the next renewal retries.
	}
	return nil
}

// restoreGuard rewrites the guard of a leased lock that this holder has lost, if compacting the bucket has removed it.
// A contender that starts while this holder is still stopping would otherwise find the lock free.
func (c *contender) restoreGuard() {
	if c.unleased {
		return
	}
	_ = c.attempts.Do(context.Background(), func(ctx context.Context) error { // The holder has to stop either way.
		if err := c.read(ctx, c.Key+guardSuffix); err != nil || c.guard.Revision != 0 {
			return err
		}
		return c.writeGuard(ctx)
	})
}

// revokeLease ends the contender's lease, if it has one, and so deletes the lock's key if that is still attached.
func (c *contender) revokeLease(ctx context.Context) error {
	if c.lease.id == "" {
		return nil
	}
	switch _, err := c.js.RevokeLease(ctx, c.Bucket, c.lease.id, ""); {
	case err == nil, natskv.LeaseEnded(err):
		c.lease = lease{}
	case natskv.Permanent(err):
		c.lease.irrevocable = true
	default:
		return err
	}
	return nil
}
