package kvclient

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
)

// WatchOptions select the entries of a watch.
type WatchOptions struct {
	History, SkipDeletes, NoValues bool

	// Only for Tail.
	UpdatesOnly bool
	From        uint64 // a revision, or 0
}

// Scan calls fn for the initial entries of a watch, which are of type *Entry. It fails if the server is silent for longer
// than the timeout.
func (c Client) Scan(ctx context.Context, b *natskv.Bucket, filter string, o WatchOptions, fn func(jetstream.KeyValueEntry) error) error {
	for stored, err := range b.Entries(ctx, natskv.WatchOptions{Filter: filter, History: o.History, NoValues: o.NoValues, Resume: true}) {
		if err == nil && (stored.Exists() || !o.SkipDeletes) {
			e := newEntry(b.Name, stored)
			e.delta = stored.Pending
			err = fn(e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ScanBucket opens a bucket, scans it, and explains a failure.
func (c Client) ScanBucket(ctx context.Context, bucket, filter string, o WatchOptions, fn func(jetstream.KeyValueEntry) error) error {
	b, err := natskv.Open(ctx, c.JS, bucket)
	if err == nil {
		err = c.Scan(ctx, b, filter, o, fn)
	}
	return Explain(err, bucket, filter)
}
