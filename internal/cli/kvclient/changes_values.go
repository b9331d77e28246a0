package kvclient

import (
	"context"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A list of the changes to several keys reads their values only within one of these limits.
const (
	ValuedBytesMax   = 32 << 20 // of the bucket with its retention window
	ValuedChangesMax = 100
)

// AffordsValues reports whether a list of the last n changes, or of all if n is 0, may read values that it only summarizes.
func AffordsValues(b *natskv.Bucket, filter string, n int) bool {
	size := b.Info.State.Bytes
	if b.Window != nil {
		size += b.Window.Bytes
	}
	return kv.ValidKey(filter) || size <= ValuedBytesMax || n > 0 && n <= ValuedChangesMax
}

// ValueBefore returns the value of the key's last revision before the given one, or nil if the bucket has none.
func (c Client) ValueBefore(ctx context.Context, b *natskv.Bucket, key string, revision uint64) (value []byte, err error) {
	if revision <= 1 {
		return nil, nil
	}
	err = c.LastChanges(ctx, b, key, ChangeOptions{until: revision - 1}, 1, func(e *Entry) error {
		value = e.Value()
		return nil
	})
	return value, err
}
