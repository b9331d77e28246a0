package kvclient

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Saved is the earlier state of the keys that match a filter.
type Saved struct {
	Entries     []api.PastEntry  // the newest of each key
	Shapes      []api.PastEntry  // of keyfile.ShapeKeysAbove, oldest first; the last entry of a key counts
	Transaction *api.Transaction // that wrote the state's revision, or nil
	AsOf        time.Time
	MaxAge      time.Duration // the bucket's TTL at that time

	Unfiltered bool     // the user gave no filter, not even ">"
	Flags      []string // select the same backup in a suggested command
}

// SavedState reads a state from a backup. Its TTLs are as they were written.
type SavedState func(ctx context.Context, live *natskv.Bucket, filter string) (*Saved, error)

// planFromSaved compares a saved state with the live bucket, which needs no retention window.
func (c Past) planFromSaved(ctx context.Context, b *natskv.Bucket, filter string, saved SavedState) (*Rollback, error) {
	then, err := saved(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	if b, err = b.Reopen(ctx); err != nil { // Reading the backup may have taken long.
		return nil, Explain(err, c.Bucket, "")
	}
	made := time.Now()
	for i := range then.Entries {
		then.Entries[i].Age(b.Info.Config.MaxAge, b.Info.TimeStamp)
	}
	var now []api.PastEntry
	err = c.Scan(ctx, b, filter, WatchOptions{}, func(found jetstream.KeyValueEntry) error {
		e := found.(*Entry)
		now = append(now, api.PastEntry{Key: e.Key(), Revision: e.Revision(), Created: e.Created(), Value: e.Value(),
			Deleted: !e.entry.Exists(), Expiry: e.expiry, Leased: e.Leased, TTL: header.ParseTTL(e.TTL)})
		now[len(now)-1].Age(b.Info.Config.MaxAge, b.Info.TimeStamp)
		return nil
	})
	if err != nil {
		return nil, Explain(err, c.Bucket, filter)
	}
	removed, err := c.removedSince(ctx, b, filter, then, now)
	if err != nil {
		return nil, Explain(err, c.Bucket, filter)
	}
	holdsBack := filter == ">" // Any other filter asks for its keys.
	for i := range then.Entries {
		if e := &then.Entries[i]; holdsBack && removed[e.Key] != "" {
			e.Erased = true
		}
	}
	plan, err := c.planWhole(ctx, b, filter, then, now)
	if err != nil {
		return nil, err
	}
	if holdsBack {
		c.explainHeldBack(plan, removed, then.Flags)
	} else {
		c.warnOfRevived(plan, removed)
	}
	plan.made, plan.agedOut = made, agedOut(then.Entries, plan, b.Info.TimeStamp)
	return plan, nil
}
