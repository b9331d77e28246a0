package kvclient

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ExplainWrite is like Explain, for a write. If a write to a mirror got no answer, the error names the mirror's origin.
func (c Client) ExplainWrite(ctx context.Context, err error, bucket, key string) error {
	if natskv.Unanswered(err) {
		if b, failed := natskv.Open(ctx, c.JS, bucket); failed == nil && b.Info.Config.Mirror != nil {
			e := &cli.Error{Code: cli.ExitUnavailable, Err: b.ExplainUnanswered(ctx, err), Hints: []string{"show its origin: cleat kv info " + bucket}}
			if errors.Is(e.Err, natskv.ErrMirrorOfMirror) {
				e.Code = cli.ExitGeneral
			}
			return e
		}
	}
	return Explain(err, bucket, key)
}

// OpenForKey validates a key and opens its bucket for reads and writes with headers.
func (c Client) OpenForKey(ctx context.Context, bucket, key string) (*natskv.Bucket, error) {
	if !kv.ValidKey(key) {
		return nil, jetstream.ErrInvalidKey
	}
	return natskv.Open(ctx, c.JS, bucket)
}
