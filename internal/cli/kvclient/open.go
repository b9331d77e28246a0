package kvclient

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// OpenForKey validates a key and opens its bucket for reads and writes with headers.
func (c Client) OpenForKey(ctx context.Context, bucket, key string) (*natskv.Bucket, error) {
	if !kv.ValidKey(key) {
		return nil, jetstream.ErrInvalidKey
	}
	return natskv.Open(ctx, c.JS, bucket)
}
