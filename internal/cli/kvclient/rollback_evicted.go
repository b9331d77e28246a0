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
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A rollback adds revisions. In a full bucket that discards old messages, they evict keys that it was meant to keep.

const evictedNamesMax = 20

func evictsOldest(cfg *jetstream.StreamConfig) bool {
	return cfg.Discard == jetstream.DiscardOld && (cfg.MaxBytes > 0 || cfg.MaxMsgs > 0)
}

// rollAndCheckEvicted fails, and names the keys, if the writes of a rollback evict selected keys. It lists the keys just
// before the writes, because the preview may be old. A failed listing does not prevent the rollback.
func (c Past) rollAndCheckEvicted(ctx context.Context, b *natskv.Bucket, plan *Rollback) ([]ChangeResult, error) {
	age := time.Since(plan.made)
	wanted, errCheck := c.liveKeys(ctx, b, plan.filter)
	results, err := c.roll(ctx, b, plan)
	for i, change := range plan.Changes {
		if change.After == nil {
			delete(wanted, change.Key)
		} else if i < len(results) {
			ttl := plan.ttls[change.Key]
			if ttl > 0 {
				ttl = max(ttl-age, time.Second)
			}
			wanted[change.Key] = &api.PastEntry{Revision: results[i].Revision, Created: b.Info.TimeStamp, TTL: ttl}
		}
	}
	if errCheck == nil {
		var lost []string
		if lost, errCheck = c.evictedKeys(ctx, b, plan.filter, wanted); len(lost) > 0 {
			return results, c.evictedError(lost, err)
		}
	}
	if errCheck != nil {
		c.warn(fmt.Sprintf("cannot check whether the rollback has evicted keys: %v", Explain(errCheck, c.Bucket, plan.filter)))
	}
	return results, err
}

// liveKeys lists the keys that have a value, except for the state of locks and transactions. The map is never nil.
func (c Past) liveKeys(ctx context.Context, b *natskv.Bucket, filter string) (map[string]*api.PastEntry, error) {
	live := make(map[string]*api.PastEntry)
	err := c.Scan(ctx, b, filter, WatchOptions{NoValues: true, SkipDeletes: true}, func(e jetstream.KeyValueEntry) error {
		if !strings.Contains(e.Key(), "._cleat.") {
			live[e.Key()] = &api.PastEntry{Revision: e.Revision(), Created: e.Created(), TTL: header.ParseTTL(e.(*Entry).TTL)}
		}
		return nil
	})
	return live, err
}

// evictedKeys takes the keys that should have a value after the rollback, and returns those that are gone without having
// expired. It removes the others from wanted.
func (c Past) evictedKeys(ctx context.Context, b *natskv.Bucket, filter string, wanted map[string]*api.PastEntry) ([]string, error) {
	b, err := b.Reopen(ctx)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(wanted, func(_ string, e *api.PastEntry) bool {
		e.Age(b.Info.Config.MaxAge, b.Info.TimeStamp)
		return e.Expired || e.Revision >= b.Info.State.FirstSeq
	})
	if len(wanted) == 0 {
		return nil, nil
	}
	// Another client's value or marker also removes a revision.
	err = c.Scan(ctx, b, filter, WatchOptions{NoValues: true}, func(e jetstream.KeyValueEntry) error {
		delete(wanted, e.Key())
		return nil
	})
	if err != nil {
		return nil, err
	}
	return slices.Sorted(maps.Keys(wanted)), nil
}

// evictedError names evicted keys. If the rollback has also stopped, that error keeps its exit code and hints.
func (c Past) evictedError(lost []string, stopped error) error {
	names := strings.Join(lost[:min(len(lost), evictedNamesMax)], ", ")
	if len(lost) > evictedNamesMax {
		names += ", ..."
	}
	err := fmt.Errorf("bucket %s is full and discards old values, so the rollback has evicted %s: %s", c.Bucket, cli.Plural(len(lost), "key"), names)
	if stopped != nil {
		err = fmt.Errorf("%w; %w", stopped, err)
	}
	return cli.WithHints(err, "raise the bucket's limit, and repeat the rollback; then write the values of leased and skipped keys again")
}
