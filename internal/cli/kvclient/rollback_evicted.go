package kvclient

import (
	"context"
	"fmt"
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

// checkEvicted returns an error that names the keys which a completed rollback has left without their earlier value.
func (c Past) checkEvicted(ctx context.Context, b *natskv.Bucket, plan *Rollback, results []ChangeResult) error {
	if !evictsOldest(&b.Info.Config) {
		return nil
	}
	b, err := b.Reopen(ctx)
	if err != nil {
		return fmt.Errorf("cannot check whether the rollback has evicted keys: %w", Explain(err, c.Bucket, ""))
	}
	wanted := slices.Clone(plan.equal)
	for i, r := range results {
		if change := &plan.Changes[i]; change.After != nil {
			wanted = append(wanted, &api.PastEntry{Key: change.Key, Revision: r.Revision, Created: b.Info.TimeStamp, TTL: plan.ttls[change.Key]})
		}
	}
	var lost []string
	for _, e := range wanted {
		maxAge := b.Info.Config.MaxAge
		expired := e.TTL > 0 && e.TTL <= time.Since(plan.made) || e.TTL >= 0 && maxAge > 0 && b.Info.TimeStamp.Sub(e.Created) >= maxAge
		if e.Revision < b.Info.State.FirstSeq && !expired && !e.Leased {
			lost = append(lost, e.Key)
		}
	}
	if len(lost) == 0 {
		return nil
	}
	names := strings.Join(lost[:min(len(lost), evictedNamesMax)], ", ")
	if len(lost) > evictedNamesMax {
		names += ", ..."
	}
	return &cli.Error{Code: cli.ExitGeneral, Hints: []string{"raise the bucket's limit, and repeat the rollback"},
		Err: fmt.Errorf("bucket %s is full and discards old values, so the rollback has evicted %s: %s", c.Bucket, cli.Plural(len(lost), "key"), names)}
}
