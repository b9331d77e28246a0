package kvclient

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// Bounds of one transaction of a rollback. They are the server's, which counts subjects and headers too.
const (
	rollbackChangesMax = 1000
	rollbackBytesMax   = 16 << 20
	rollbackOverhead   = 512
)

// Rollback is the plan that returns keys to an earlier state.
type Rollback struct {
	Changes []Change
	Skipped []SkippedKey
	Equal   int // keys that already have their earlier value

	ttls map[string]time.Duration // by key; see api.PastEntry.TTL
	made time.Time
}

// SkippedKey is a key that differs from its earlier state and is left alone.
type SkippedKey struct{ Key, Reason string }

// PlanRollback compares the keys that match a filter with their state at the moment.
func (c Past) PlanRollback(ctx context.Context, filter string) (*Rollback, error) {
	b, err := c.open(ctx)
	if err != nil {
		return nil, err
	}
	cfg := &b.Info.Config
	if cfg.Mirror != nil {
		return nil, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("bucket %s is a mirror; roll back its origin instead", c.Bucket)}
	}
	made := time.Now()
	then, err := c.read(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	now, err := Past{c.Client, c.Bucket, new(Moment)}.read(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	plan := c.plan(then, now, cfg.Metadata[api.MetadataKeepTTL] == "true" && cfg.MaxAge == 0)
	plan.made = made
	return plan, nil
}

// plan computes the changes. With inherits, a write without a TTL would get the TTL of the value that it replaces.
func (c Past) plan(then, now []api.PastEntry, inherits bool) *Rollback {
	pairs := make(map[string][2]*api.PastEntry, len(now))
	for side, entries := range [][]api.PastEntry{then, now} {
		for i := range entries {
			pair := pairs[entries[i].Key]
			pair[side] = &entries[i]
			pairs[entries[i].Key] = pair
		}
	}
	plan := &Rollback{ttls: make(map[string]time.Duration)}
	for _, key := range slices.Sorted(maps.Keys(pairs)) {
		was, is := pairs[key][0], pairs[key][1]
		had, has := was != nil && !was.Deleted, is != nil && !is.Deleted
		skip := func(reason string) { plan.Skipped = append(plan.Skipped, SkippedKey{key, reason}) }
		switch {
		case !had && !has, strings.Contains(key, "._cleat."): // Such keys are the state of locks and transactions.
		case had && has && !was.Erased && bytes.Equal(was.Value, is.Value):
			plan.Equal++
		case had && was.Erased:
			skip("purged")
		case had && was.Leased, has && is.Leased:
			skip("leased")
		case had && was.Expired:
			skip("expired")
		default:
			change := Change{Key: key}
			if is != nil {
				change.Before = c.entry(is)
			}
			if had {
				change.After = append([]byte{}, was.Value...)
				if was.TTL != 0 {
					plan.ttls[key] = was.TTL
				} else if inherits && has && is.TTL > 0 {
					plan.ttls[key] = -1
				}
			}
			plan.Changes = append(plan.Changes, change)
		}
	}
	return plan
}

// Roll writes the changes of a plan in as few transactions as possible, each key with compare-and-swap. It stops at the
// first failed transaction, and returns the results of the changes before it.
func (c Past) Roll(ctx context.Context, plan *Rollback) (results []ChangeResult, err error) {
	if _, err := c.allowTransactions(ctx, c.Bucket); err != nil {
		return nil, Explain(err, c.Bucket, "")
	}
	for len(results) < len(plan.Changes) {
		batch, err := plan.batch(plan.Changes[len(results):])
		if err != nil {
			return results, err
		}
		ack, err := c.sendBatch(ctx, c.Bucket, batch)
		if cli.IsWrongSequence(err) {
			return results, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("a key of %s changed after the preview", c.Bucket)}
		} else if err != nil {
			return results, Explain(err, c.Bucket, "")
		}
		for i := range batch {
			results = append(results, ChangeResult{Revision: ack.Revision - uint64(len(batch)-1-i)})
		}
	}
	return results, nil
}

// batch returns the messages of the first changes that fit one transaction.
func (plan *Rollback) batch(changes []Change) (batch []member, err error) {
	size := 0
	for _, change := range changes[:min(len(changes), rollbackChangesMax)] {
		if size += rollbackOverhead + len(change.Key) + len(change.After); size > rollbackBytesMax && len(batch) > 0 {
			break
		}
		step := Step{op: "put", key: change.Key, value: change.After, revision: new(uint64)}
		if change.After == nil {
			step.op = "del"
		}
		if change.Before != nil {
			*step.revision = change.Before.Revision()
		}
		if ttl := plan.ttls[change.Key]; ttl < 0 {
			step.ttl = "never"
		} else if ttl > 0 { // The value keeps its deadline, rounded up to a second.
			if ttl -= time.Since(plan.made); ttl <= 0 {
				return nil, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("the earlier value of %s expired after the preview", change.Key)}
			}
			step.ttl = strconv.FormatInt(int64((ttl+time.Second-1)/time.Second), 10)
		}
		batch = append(batch, member{Step: step})
	}
	return batch, nil
}
