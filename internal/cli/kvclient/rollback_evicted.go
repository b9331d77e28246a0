package kvclient

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A rollback adds revisions. In a full bucket that discards old messages, they evict keys that it was meant to keep.

const evictedNamesMax = 20

func evictsOldest(cfg *jetstream.StreamConfig) bool {
	return cfg.Discard == jetstream.DiscardOld && (cfg.MaxBytes > 0 || cfg.MaxMsgs > 0)
}

// checkEvicted returns an error that names the selected keys which a completed rollback has evicted. The caller opened b
// before the first write.
func (c Past) checkEvicted(ctx context.Context, b *natskv.Bucket, plan *Rollback, results []ChangeResult) error {
	if !evictsOldest(&b.Info.Config) {
		return nil
	}
	lost, err := c.evictedKeys(ctx, b, plan, results)
	if err != nil {
		return fmt.Errorf("cannot check whether the rollback has evicted keys: %w", Explain(err, c.Bucket, ""))
	}
	if len(lost) == 0 {
		return nil
	}
	names := strings.Join(lost[:min(len(lost), evictedNamesMax)], ", ")
	if len(lost) > evictedNamesMax {
		names += ", ..."
	}
	return &cli.Error{Code: cli.ExitGeneral,
		Hints: []string{"raise the bucket's limit, and repeat the rollback; it does not bring back leased or skipped keys, so write those again"},
		Err:   fmt.Errorf("bucket %s is full and discards old values, so the rollback has evicted %s: %s", c.Bucket, cli.Plural(len(lost), "key"), names)}
}

// evictedKeys returns the keys that should have a value, but have lost all their revisions during the rollback.
func (c Past) evictedKeys(ctx context.Context, before *natskv.Bucket, plan *Rollback, results []ChangeResult) ([]string, error) {
	b, err := before.Reopen(ctx)
	if err != nil {
		return nil, err
	}
	wanted := slices.Clone(plan.kept)
	for i, r := range results {
		if change := &plan.Changes[i]; change.After != nil {
			wanted = append(wanted, &api.PastEntry{Key: change.Key, Revision: r.Revision, Created: b.Info.TimeStamp, TTL: plan.ttls[change.Key]})
		}
	}
	lost := make(map[string]bool)
	for _, e := range wanted {
		maxAge := b.Info.Config.MaxAge
		expired := e.TTL > 0 && e.TTL <= time.Since(plan.made) || e.TTL >= 0 && maxAge > 0 && b.Info.TimeStamp.Sub(e.Created) >= maxAge
		released := e.Leased && e.Revision < before.Info.State.FirstSeq // The marker of its lease's end may have expired.
		if e.Revision < b.Info.State.FirstSeq && !expired && !released {
			lost[e.Key] = true
		}
	}
	if len(lost) == 0 {
		return nil, nil
	}
	// A newer value or marker also removes a revision.
	err = c.Scan(ctx, b, plan.filter, WatchOptions{NoValues: true}, func(e jetstream.KeyValueEntry) error {
		delete(lost, e.Key())
		return nil
	})
	return slices.Sorted(maps.Keys(lost)), err
}
