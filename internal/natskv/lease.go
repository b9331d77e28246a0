package natskv

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// LeaseSubject is the start of all lease requests, after the API prefix.
const LeaseSubject = "CLEAT.LEASE."

// leaseRequest sends a request to CLEAT.LEASE.<verb>.<bucket>, followed by the lease's id unless that is empty. The
// error wraps nats.ErrNoResponders if the server does not support leases.
func (a API) leaseRequest(ctx context.Context, verb, bucket, id string, request, reply any) error {
	if !kv.ValidBucket(bucket) {
		return jetstream.ErrInvalidBucketName
	}
	subject := LeaseSubject + verb + "." + bucket
	if id != "" {
		subject += "." + id
	}
	err := a.Extension(ctx, subject, kv.StreamName(bucket), request, reply)
	if err == nil {
		a.conn.committed.Store(new(time.Now()))
	}
	return err
}

// GrantLease creates a lease.
func (a API) GrantLease(ctx context.Context, bucket string, ttl time.Duration) (api.LeaseInfo, error) {
	var reply api.LeaseResponse
	err := a.leaseRequest(ctx, "GRANT", bucket, "", api.LeaseGrantRequest{TTL: ttl}, &reply)
	return reply.LeaseInfo, err
}

// RenewLease restarts the TTL of a lease.
func (a API) RenewLease(ctx context.Context, bucket, id string) (api.LeaseInfo, error) {
	var reply api.LeaseResponse
	err := a.leaseRequest(ctx, "RENEW", bucket, id, nil, &reply)
	return reply.LeaseInfo, err
}

// RenewLocks renews the leases of contenders, and returns their states in the same order. If the bucket is gone, all
// are lost.
func (a API) RenewLocks(ctx context.Context, bucket string, contenders []api.LockContender) (reply api.LockRenewResponse, _ error) {
	switch err := a.Request(ctx, api.LockSubject+"RENEW."+bucket, api.LockRenewRequest{Locks: contenders}, &reply); {
	case LeaseEnded(err):
		reply.Locks = slices.Repeat([]api.LockStatus{{State: api.LockLost}}, len(contenders))
	case err != nil:
		return reply, err
	case len(reply.Locks) != len(contenders):
		return reply, jetstream.ErrInvalidJetStreamResponse
	}
	a.conn.committed.Store(new(time.Now()))
	return reply, nil
}

// KeepLease renews a lease at an interval until ctx is done, the server refuses a renewal, or the connection is closed.
// It retries through an outage of any length, because a lease does not expire while its bucket has no leader. report
// receives the send time and the outcome of each renewal that does not end KeepLease.
func (a API) KeepLease(ctx context.Context, bucket string, lease api.LeaseInfo, interval time.Duration, report func(sent time.Time, err error)) error {
	const retry = 200 * time.Millisecond
	attempts := a.Attempts(lease.TTL)
	for pause := interval; loop.Sleep(ctx, pause); {
		sent := time.Now()
		err := attempts.Do(ctx, func(ctx context.Context) error {
			_, err := a.With(attempts).RenewLease(ctx, bucket, lease.ID)
			return err
		})
		switch {
		case ctx.Err() != nil:
			return nil
		case err == nil:
			pause = interval - time.Since(sent)
		case a.conn.IsClosed(), !Temporary(err) && !NoResponders(err): // A server that is starting has no responder yet.
			return err
		default:
			pause = retry
		}
		report(sent, err)
	}
	return nil
}

// RevokeLease ends a lease or a session, and returns the number of keys that were deleted with it. message is recorded
// in an audited bucket.
func (a API) RevokeLease(ctx context.Context, bucket, id, message string) (uint64, error) {
	var reply api.LeaseRevokeResponse
	err := a.leaseRequest(ctx, "REVOKE", bucket, id, api.LeaseRevokeRequest{Message: message}, &reply)
	return reply.Deleted, err
}

// LeaseEnded reports whether a request failed because its lease, or the lease's bucket, does not exist.
func LeaseEnded(err error) bool {
	return HasCode(err, api.ErrLeaseNotFound.ErrCode, api.ErrStreamNotFound.ErrCode)
}

// Leases lists the leases and sessions of a bucket, in the order of their ids.
func (a API) Leases(ctx context.Context, bucket string) (all []api.LeaseInfo, err error) {
	for req := (api.LeaseListRequest{Owners: true}); ; req.After = all[len(all)-1].ID {
		var page api.LeaseListResponse
		err := a.leaseRequest(ctx, "LIST", bucket, "", req, &page)
		if HasCode(err, api.ErrInvalidJSON.ErrCode, api.ErrKeysDenied.ErrCode) { // The server is older, or the user may not see owners.
			req.Owners = false
			err = a.leaseRequest(ctx, "LIST", bucket, "", req, &page)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, page.Leases...)
		if !page.More || len(page.Leases) == 0 {
			return all, nil
		}
	}
}
