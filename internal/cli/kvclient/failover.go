package kvclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// This file has the failover policy of long-running commands. They start with Persist, renew with Attempts, and watch
// with natskv.Bucket.Follow. All three use natskv.Failover to switch away from a server that cannot serve them.

// Persist retries fn while it fails with an error that a failover can cause, and switches servers between attempts. It
// gives up at the time until, unless that is zero. action completes "cannot ..." in the message about the first retry.
func (c Client) Persist(ctx context.Context, action string, until time.Time, notify func(string), fn func() error) error {
	const pauseMin, pauseMax = 100 * time.Millisecond, time.Second
	for pause := pauseMin; ; pause = min(2*pause, pauseMax) {
		err := fn()
		if !c.inFailover(err) || ctx.Err() != nil || !until.IsZero() && !time.Now().Before(until) {
			return err
		}
		if pause == pauseMin {
			notify(fmt.Sprintf("cannot %s yet, will retry: %v", action, err))
		}
		natskv.Failover(c.Conn.Conn, err, pause > pauseMin)
		if !loop.Sleep(ctx, pause) {
			return ctx.Err()
		}
	}
}

// OpenPatiently opens a bucket, and retries during a failover; see Persist.
func (c Client) OpenPatiently(ctx context.Context, bucket string, notify func(string)) (b *natskv.Bucket, err error) {
	err = c.Persist(ctx, "open bucket "+bucket, time.Time{}, notify, func() error {
		b, err = natskv.Open(ctx, c.JS, bucket)
		return err
	})
	return b, err
}

// inFailover reports whether an error is one that a failover causes.
func (c Client) inFailover(err error) bool {
	return natskv.HasCode(err, natskv.CodeUnavailable) ||
		errors.Is(err, nats.ErrDisconnected) || errors.Is(err, natskv.ErrInterrupted) ||
		errors.Is(err, context.DeadlineExceeded) && cli.ExitCode(c.Explain(err)) != cli.ExitAuth
}

// Attempts sends the requests of a client that must reach a bucket's leader within a TTL. It is not safe for concurrent
// use.
type Attempts struct {
	conn              *nats.Conn
	timeout, patience time.Duration
	failing           time.Time // since when attempts have failed on the current server; zero after a success
}

// Attempts returns the policy for requests that must succeed within ttl.
func (c Client) Attempts(ttl time.Duration) *Attempts {
	const timeoutMin = 400 * time.Millisecond
	return &Attempts{conn: c.Conn.Conn, timeout: min(c.Timeout, max(ttl/10, timeoutMin)), patience: ttl / 10 * 3}
}

// Do calls fn with a short timeout, because a request to a failed leader is never answered. It moves to another server
// if the failures persist.
func (a *Attempts) Do(ctx context.Context, fn func(context.Context) error) error {
	began := time.Now()
	short, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	err := fn(short)
	switch {
	case err == nil, natskv.Conflict(err), ctx.Err() != nil:
		a.failing = time.Time{}
		return err
	case a.failing.IsZero():
		a.failing = began
	}
	if natskv.Failover(a.conn, err, time.Since(a.failing) >= a.patience) {
		a.failing = time.Time{}
	}
	return err
}
