package kvclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/natskv/lock"
)

// CheckLeaseID fails if id cannot be that of a lease or a session.
func CheckLeaseID(id string) error {
	_, lease := api.ParseLeaseID(id)
	if _, _, session := api.ParseSessionID(id); !lease && !session {
		return cli.Usagef("invalid lease id %q: use the id that cleat kv lease grant printed", id)
	}
	return nil
}

func explainLease(err error, bucket string) error {
	if errors.Is(err, nats.ErrNoResponders) {
		return &cli.Error{Code: cli.ExitUnavailable, Err: errors.New("the server does not support leases"),
			Hints: []string{"connect to a cleat server that has JetStream enabled and supports cluster format 8"}}
	}
	return Explain(err, bucket, "")
}

// GrantLease creates a lease.
func (c Client) GrantLease(ctx context.Context, bucket string, ttl time.Duration) (api.LeaseInfo, error) {
	lease, err := c.API().GrantLease(ctx, bucket, ttl)
	return lease, explainLease(err, bucket)
}

// RenewLease restarts the TTL of a lease.
func (c Client) RenewLease(ctx context.Context, bucket, id string) (api.LeaseInfo, error) {
	lease, err := c.API().RenewLease(ctx, bucket, id)
	return lease, explainLease(err, bucket)
}

// RenewLeasePatiently is like RenewLease, but retries during a failover; see Persist.
func (c Client) RenewLeasePatiently(ctx context.Context, bucket, id string, notify func(string)) (lease api.LeaseInfo, err error) {
	err = c.Persist(ctx, "renew lease "+id, time.Time{}, notify, func() error {
		lease, err = c.API().RenewLease(ctx, bucket, id)
		return err
	})
	return lease, explainLease(err, bucket)
}

// KeepLease renews a lease three times per TTL; see natskv.API.KeepLease. failed is called with the first error of each
// outage.
func (c Client) KeepLease(ctx context.Context, bucket string, lease api.LeaseInfo, failed func(error)) error {
	failing := false
	err := c.API().KeepLease(ctx, bucket, lease, lease.TTL/3, func(_ time.Time, err error) {
		if err != nil && !failing {
			failed(explainLease(err, bucket))
		}
		failing = err != nil
	})
	if err != nil {
		return fmt.Errorf("cannot renew lease %s: %w", lease.ID, explainLease(err, bucket))
	}
	return nil
}

// RevokeLease ends a lease or a session, and returns the number of keys that were deleted with it.
func (c Client) RevokeLease(ctx context.Context, bucket, id string) (uint64, error) {
	if c.Message != "" {
		b, err := natskv.Open(ctx, c.JS, bucket)
		if err == nil {
			err = c.CheckMessage(b)
		}
		if err != nil {
			return 0, Explain(err, bucket, "")
		}
	}
	deleted, err := c.API().RevokeLease(ctx, bucket, id, c.Message)
	return deleted, explainLease(err, bucket)
}

// Leases lists the leases and sessions of a bucket.
func (c Client) Leases(ctx context.Context, bucket string) ([]api.LeaseInfo, error) {
	leases, err := c.API().Leases(ctx, bucket)
	return leases, explainLease(err, bucket)
}

// Lock acquires a lock, which works without the permissions for lock requests, for leases and for its queue.
func (c Client) Lock(ctx context.Context, o lock.Options) (*lock.Lock, error) {
	c.Tolerate(api.LockSubject)
	c.Tolerate(natskv.LeaseSubject)
	c.Tolerate(kv.LockQueueSuffix)
	return lock.Acquire(ctx, c.API(), o)
}
