package kvclient

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// DeleteKeys is like natskv.Bucket.DeleteKeys. If a hub refuses that request from a leaf node, it deletes the keys one
// by one, which the leaf node can authorize.
func (c Client) DeleteKeys(ctx context.Context, b *natskv.Bucket, filter string, req api.DeleteKeysRequest) (keys, revision uint64, err error) {
	if keys, revision, err = b.DeleteKeys(ctx, filter, req); !natskv.NoSuchRequest(err) || !natskv.Denied(err) {
		return keys, revision, err
	}
	if err := c.RequireAll(ctx, b.Name, filter, "a delete by filter through this leaf node"); err != nil {
		return 0, 0, err
	}
	entries, err := c.Entries(ctx, b.Name, filter, false)
	if err != nil {
		return 0, 0, err
	}
	marker := natskv.Entry{Operation: kv.Delete}
	if req.Message != "" {
		marker.Header = nats.Header{api.HeaderMessage: {req.Message}}
	}
	for key, e := range entries { // order: each is deleted on its own
		expected := e.Revision()
		if req.Revision != 0 && expected > req.Revision {
			continue
		}
		marker.Key, revision = key, max(revision, expected)
		if !req.DryRun {
			limited, cancel := context.WithTimeout(ctx, c.Timeout)
			_, err = b.Write(limited, &marker, &expected)
			cancel()
		}
		if err == nil {
			keys++
		} else if !natskv.WrongRevision(err) {
			return keys, revision, err
		}
	}
	return keys, revision, nil
}
