package kvclient

import (
	"context"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/natskv"
)

// Persist is natskv.API.Persist with a message about the first retry. action completes "cannot ..." in that message.
func (c Client) Persist(ctx context.Context, action string, until time.Time, notify func(string), fn func() error) error {
	return c.API().Persist(ctx, until, func(err error) { notify(fmt.Sprintf("cannot %s yet, will retry: %v", action, err)) }, fn)
}

// OpenPatiently opens a bucket, and retries during a failover; see Persist.
func (c Client) OpenPatiently(ctx context.Context, bucket string, notify func(string)) (b *natskv.Bucket, err error) {
	err = c.Persist(ctx, "open bucket "+bucket, time.Time{}, notify, func() error {
		b, err = natskv.Open(ctx, c.JS, bucket)
		return err
	})
	return b, err
}
