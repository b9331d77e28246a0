package kvclient

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// TimedEntry is a key's value with the time that it has left.
type TimedEntry struct {
	jetstream.KeyValueEntry
	Remaining api.Remaining
}

// Untimed returns an entry whose remaining time is unknown, such as a past revision.
func Untimed(e jetstream.KeyValueEntry) TimedEntry {
	return TimedEntry{e, api.Remaining{Expiry: api.ExpiryUnknown}}
}

// GetTimed returns the current value of a key.
func (c Client) GetTimed(ctx context.Context, b *natskv.Bucket, key string) (TimedEntry, error) {
	e, remaining, err := b.LastWithRemaining(ctx, key)
	if err != nil {
		return TimedEntry{}, err
	}
	if !e.Exists() {
		return TimedEntry{}, jetstream.ErrKeyNotFound
	}
	return TimedEntry{newEntry(b.Name, e), remaining}, nil
}

// Timed adds their remaining times to entries that Get has returned. A time that cannot be read is unknown.
func (c AsOf) Timed(ctx context.Context, entries []jetstream.KeyValueEntry) []TimedEntry {
	timed := make([]TimedEntry, len(entries))
	for i, e := range entries {
		timed[i] = Untimed(e)
	}
	if c.Revision > 0 {
		return timed
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err != nil {
		return timed
	}
	for i, e := range entries {
		timed[i].Remaining = b.RemainingOf(ctx, &e.(*Entry).entry)
	}
	return timed
}

// Touch restarts a key's TTL, or gives it c.TTL, and returns the key's revision; see natskv.Touches.
func (c Client) Touch(ctx context.Context, bucket, key string) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	b, err := c.OpenForKey(ctx, bucket, key)
	if err != nil {
		return 0, err
	}
	c.Tolerate(api.TouchSubject)
	touches := natskv.NewTouches(b)
	touches.MayAdopt = c.checkAbandoned
	touched, err := touches.Touch(ctx, key, api.TouchRequest{TTL: c.TTL, NoValue: true})
	switch {
	case natskv.HasCode(err, api.ErrIncrementOfLock.ErrCode):
		return 0, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("key %s > %s belongs to a lock, which only its holder renews", bucket, key)}
	case err != nil:
		return 0, err
	case touched.NoTTL:
		return 0, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("key %s > %s has no TTL to restart", bucket, key),
			Hints: []string{"give it one: cleat kv touch " + cli.Words(bucket, key) + " --ttl 30m"}}
	case touched.Adopted:
		c.Warn("key " + key + " is ephemeral and now belongs to this command's connection, so it will be deleted after the command ends")
	}
	return touched.Revision, nil
}
