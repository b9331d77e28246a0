package kvclient

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// SavedState reads from a backup the newest entry of each key that matches a filter. Their TTLs are as they were written.
type SavedState func(ctx context.Context, live *natskv.Bucket, filter string) ([]api.PastEntry, error)

// planFromSaved compares a saved state with the live bucket, which needs no retention window.
func (c Past) planFromSaved(ctx context.Context, b *natskv.Bucket, filter string, saved SavedState) (*Rollback, error) {
	then, err := saved(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	made := time.Now()
	if b, err = b.Reopen(ctx); err != nil { // Reading the backup may have taken long.
		return nil, Explain(err, c.Bucket, "")
	}
	for i := range then {
		then[i].Age(b.Info.Config.MaxAge, b.Info.TimeStamp)
	}
	var now []api.PastEntry
	err = c.Scan(ctx, b, filter, WatchOptions{}, func(found jetstream.KeyValueEntry) error {
		e := found.(*Entry)
		now = append(now, api.PastEntry{Key: e.Key(), Revision: e.Revision(), Created: e.Created(), Value: e.Value(),
			Deleted: !e.entry.Exists(), Leased: e.Leased, TTL: header.ParseTTL(e.TTL)})
		return nil
	})
	if err != nil {
		return nil, Explain(err, c.Bucket, filter)
	}
	plan := c.plan(then, now, &b.Info.Config)
	plan.made, plan.agedOut = made, agedOut(then, plan, b.Info.TimeStamp)
	return plan, nil
}
