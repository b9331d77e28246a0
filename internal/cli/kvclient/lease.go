package kvclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// CheckLeaseID fails if id cannot be that of a lease or a session.
func CheckLeaseID(id string) error {
	_, lease := api.ParseLeaseID(id)
	if _, _, session := api.ParseSessionID(id); !lease && !session {
		return cli.Usagef("invalid lease id %q: use the id that cleat kv lease grant printed", id)
	}
	return nil
}

// LeaseSubject is the start of all lease requests, after the API prefix.
const LeaseSubject = "CLEAT.LEASE."

// LeaseRequest sends a request to CLEAT.LEASE.<verb>.<bucket> and decodes the reply. A non-empty lease id is appended
// to the subject. The error wraps nats.ErrNoResponders if the server does not support leases.
func (c Client) LeaseRequest(ctx context.Context, verb, bucket, id string, request, reply any) (err error) {
	if !kv.ValidBucket(bucket) {
		return jetstream.ErrInvalidBucketName
	}
	subject := LeaseSubject + verb + "." + bucket
	if id != "" {
		subject += "." + id
	}
	var body []byte
	if request != nil {
		if body, err = json.Marshal(request); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	data, err := natskv.Request(ctx, c.JS, c.APIPrefix(), subject, kv.StreamName(bucket), body)
	if err != nil {
		return err
	}
	return natskv.DecodeReply(data, reply)
}

// leaseRequest is LeaseRequest with advice for the user.
func (c Client) leaseRequest(ctx context.Context, verb, bucket, id string, request, reply any) error {
	return explainLease(c.LeaseRequest(ctx, verb, bucket, id, request, reply), bucket)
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
	var reply api.LeaseResponse
	err := c.leaseRequest(ctx, "GRANT", bucket, "", api.LeaseGrantRequest{TTL: ttl}, &reply)
	return reply.LeaseInfo, err
}

// RenewLease restarts the TTL of a lease.
func (c Client) RenewLease(ctx context.Context, bucket, id string) (api.LeaseInfo, error) {
	var reply api.LeaseResponse
	err := c.leaseRequest(ctx, "RENEW", bucket, id, nil, &reply)
	return reply.LeaseInfo, err
}

// RenewLeasePatiently is like RenewLease, but retries during a failover; see Persist.
func (c Client) RenewLeasePatiently(ctx context.Context, bucket, id string, notify func(string)) (api.LeaseInfo, error) {
	var reply api.LeaseResponse
	err := c.Persist(ctx, "renew lease "+id, time.Time{}, notify, func() error { return c.LeaseRequest(ctx, "RENEW", bucket, id, nil, &reply) })
	return reply.LeaseInfo, explainLease(err, bucket)
}

// KeepLease renews a lease three times per TTL until ctx is done or the server rejects a renewal. It retries through an
// outage of any length, because a lease does not expire while its bucket has no leader. failed is called with the first
// error of each outage.
func (c Client) KeepLease(ctx context.Context, bucket string, lease api.LeaseInfo, failed func(error)) error {
	const retry = 200 * time.Millisecond
	interval, failing := lease.TTL/3, false
	attempts := c.Attempts(lease.TTL)
	for pause := interval; ; {
		if !loop.Sleep(ctx, pause) {
			return nil
		}
		err := explainLease(attempts.Do(ctx, func(ctx context.Context) error {
			return c.LeaseRequest(ctx, "RENEW", bucket, lease.ID, nil, new(api.LeaseResponse))
		}), bucket)
		switch {
		case err == nil || ctx.Err() != nil:
			pause, failing = interval, false
		case cli.ExitCode(err) != cli.ExitUnavailable || c.Conn.IsClosed():
			return fmt.Errorf("cannot renew lease %s: %w", lease.ID, err)
		case !failing:
			failed(err)
			pause, failing = retry, true
		}
	}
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
	var reply api.LeaseRevokeResponse
	err := c.leaseRequest(ctx, "REVOKE", bucket, id, api.LeaseRevokeRequest{Message: c.Message}, &reply)
	return reply.Deleted, err
}

// Leases lists the leases and sessions of a bucket, in the order of their ids.
func (c Client) Leases(ctx context.Context, bucket string) (all []api.LeaseInfo, err error) {
	for after := ""; ; after = all[len(all)-1].ID {
		var page api.LeaseListResponse
		if err := c.leaseRequest(ctx, "LIST", bucket, "", api.LeaseListRequest{After: after}, &page); err != nil {
			return nil, err
		}
		if all = append(all, page.Leases...); !page.More || len(page.Leases) == 0 {
			return all, nil
		}
	}
}
