package kvclient

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"github.com/nats-io/nats.go"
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

// Touch writes a key's value again, with c.TTL or else with the TTL that it has, and returns the new revision. The
// write is a compare-and-swap. After a conflict it starts over with the newer value.
func (c Client) Touch(ctx context.Context, bucket, key string) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	b, err := c.OpenForKey(ctx, bucket, key)
	if err != nil {
		return 0, err
	}
	for {
		e, err := b.Last(ctx, key)
		if err != nil {
			return 0, err
		}
		if !e.Exists() {
			return 0, jetstream.ErrKeyNotFound
		}
		// A rewrite would depose the holder, and leave a value that blocks the lock until it expires.
		locked, err := b.ClaimsLock(ctx, e)
		if err != nil {
			return 0, err
		}
		if locked {
			return 0, errTouchOfLock(bucket, key)
		}
		owned := e.Header.Get(api.HeaderSession) != ""
		e.Header = touchedHeader(e.Header)
		if c.TTL > 0 {
			e.Header.Set(jetstream.MsgTTLHeader, c.TTL.String())
		}
		if e.Header.Get(jetstream.MsgTTLHeader) == "" && b.Info.Config.MaxAge == 0 {
			return 0, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("key %s > %s has no TTL to restart", bucket, key),
				Hints: []string{"give it one: cleat kv touch " + cli.Words(bucket, key) + " --ttl 30m"}}
		}
		revision, err := b.Write(ctx, e, &e.Revision)
		if e.Header.Get(api.HeaderLease) != "" && natskv.ConflictsAt(err, e.Revision) { // Every retry would be refused, too.
			return 0, errTouchOfLock(bucket, key)
		}
		if natskv.WrongRevision(err) {
			continue
		}
		if err == nil && owned {
			c.Warn("key " + key + " is ephemeral and now belongs to this command's connection, so it will be deleted after the command ends")
		}
		return revision, err
	}
}

func errTouchOfLock(bucket, key string) error {
	return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("key %s > %s belongs to a lock, which only its holder renews", bucket, key)}
}

// touchedHeader returns the headers to keep when a value is rewritten to restart its TTL. It drops the headers that
// applied only to the original write.
func touchedHeader(stored nats.Header) nats.Header {
	h := nats.Header{}
	maps.Copy(h, stored)
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return name != jetstream.MsgTTLHeader && name != api.HeaderLease && (strings.HasPrefix(name, "Nats-") || strings.HasPrefix(name, "Cleat-"))
	})
	return h
}
