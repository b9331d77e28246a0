package kvclient

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Rollback is the plan that returns keys to an earlier state.
type Rollback struct {
	Changes []Change
	Skipped []SkippedKey
	Equal   int      // keys that already have their earlier value
	Matched int      // keys that match the filter, then or now
	Hints   []string // how to restore skipped keys

	filter  string
	marks   []Change                 // of shapes, before a rollback in several transactions
	fence   fence                    // see fenceImports
	seen    uint64                   // the newest revision of the filter at the preview
	agedOut bool                     // the bucket's TTL is the reason for a skip
	ttls    map[string]time.Duration // by key; see api.PastEntry.TTL
	renewed map[string]bool          // the keys that get the bucket's TTL as their own, so that they inherit no other
	made    time.Time                // not before the server computed ttls, so that no key ends early
	config  *jetstream.StreamConfig

	shortest time.Duration // see natskv.Bucket.ShortestTTL
}

// TTLsExtended lists the keys whose remaining TTL is shorter than the bucket allows, so that they will expire later.
func (plan *Rollback) TTLsExtended() (keys []string, to time.Duration) {
	to = plan.shortest
	for _, c := range plan.Changes {
		if ttl := plan.ttls[c.Key]; ttl > 0 && ttl+time.Second <= to {
			keys = append(keys, c.Key)
		}
	}
	return keys, to
}

// SkippedKey is a key that a rollback does not restore, although it differs from its earlier state.
type SkippedKey struct{ Key, Reason string }

// SplitError refuses a rollback to a moment inside a transaction that writes selected keys on both sides of it.
type SplitError struct {
	Before, After uint64

	outside bool // the retention window starts after revision Before
	lost    bool // and it does not have the state before the transaction either
}

func (e *SplitError) Error() string {
	return fmt.Sprintf("nothing was rolled back: that moment is inside a transaction; use revision %d (before it) or %d (after it)", e.Before, e.After)
}

// PlanRollback returns the changes that restore the keys matching a filter to their state at c.At.
func (c Past) PlanRollback(ctx context.Context, filter string) (*Rollback, error) {
	return c.PlanRollbackFrom(ctx, filter, nil)
}

// PlanRollbackFrom is like PlanRollback, but reads the state from saved instead of the retention window, unless it is nil.
func (c Past) PlanRollbackFrom(ctx context.Context, filter string, saved SavedState) (*Rollback, error) {
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err == nil && !kv.ValidPattern(filter) {
		err = jetstream.ErrInvalidKey
	}
	if err != nil {
		return nil, Explain(err, c.Bucket, filter)
	}
	cfg := &b.Info.Config
	if cfg.Mirror != nil {
		return nil, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("bucket %s is a mirror; roll back its origin instead", c.Bucket)}
	}
	if b.ReportsEpoch() {
		if err := c.RefuseOldFormat(ctx, "a rollback"); err != nil {
			return nil, err
		}
	}
	if err := c.RequireAll(ctx, c.Bucket, filter, "a rollback"); err != nil {
		return nil, err
	}
	c.Tolerate(keyfile.ShapeKey)
	var plan *Rollback
	if saved != nil {
		plan, err = c.planFromSaved(ctx, b, filter, saved)
	} else {
		plan, err = c.planFromWindow(ctx, b, filter)
	}
	if err == nil && plan.agedOut {
		plan.Hints = append(plan.Hints, ttlHint(ctx, b, filter))
	}
	return plan, err
}

// ttlHint names the edit that takes back the bucket's TTL.
func ttlHint(ctx context.Context, b *natskv.Bucket, filter string) string {
	var previous time.Duration
	events, _ := b.Events(ctx, filter) // Without them, the advice is to remove the TTL.
	for _, e := range events {
		if was, ok := e.ShortenedTTL(); ok && (was == 0 || was > b.Info.Config.MaxAge) {
			previous = was
		}
	}
	ttl := "0"
	if previous > 0 {
		ttl = previous.String()
	}
	return fmt.Sprintf("if the bucket's TTL of %v is a mistake, change it first: cleat kv edit %s --ttl %s", b.Info.Config.MaxAge, b.Name, ttl)
}

func (c Past) planFromWindow(ctx context.Context, b *natskv.Bucket, filter string) (*Rollback, error) {
	if !b.Retains() {
		return nil, c.notRetained(ctx, b, filter)
	}
	cfg, began := &b.Info.Config, time.Now()
	c.At.txn = nil // Only this filter counts.
	then, err := c.read(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	made := time.Now()
	now, err := Past{c.Client, c.Bucket, new(Moment)}.read(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	if !b.ReportsApplied() { // It has answered, so it is cleat, and may not report that the moment splits a transaction.
		return nil, OldServerError("a rollback")
	}
	shapes, err := c.pastShapes(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	plan, err := c.planWhole(ctx, b, filter, &Saved{Entries: then, Shapes: shapes, Transaction: c.At.txn}, now)
	if split, ok := errors.AsType[*SplitError](err); ok && b.Window != nil && split.Before < b.Window.OldestRevision {
		split.outside, split.lost = true, !knowsBefore(ctx, b, filter, split.Before+1)
	}
	if err != nil {
		return nil, err
	}
	plan.made, plan.agedOut = made, agedOut(then, plan, b.Info.TimeStamp.Add(time.Since(began)))
	if slices.ContainsFunc(plan.Skipped, func(s SkippedKey) bool { return s.Reason == "purged" }) {
		plan.Hints = append(plan.Hints, c.BackupHint(cfg, filter))
	}
	return plan, nil
}

// agedOut reports whether a plan skips expired values, and some are older than the bucket's TTL.
func agedOut(then []api.PastEntry, plan *Rollback, now time.Time) bool {
	ttl := plan.config.MaxAge
	return ttl > 0 && slices.ContainsFunc(plan.Skipped, func(s SkippedKey) bool { return s.Reason == "expired" }) &&
		slices.ContainsFunc(then, func(e api.PastEntry) bool { return e.Expired && !e.Deleted && now.Sub(e.Created) >= ttl })
}

// planWhole plans a rollback that splits no transaction and no nested file.
func (c Past) planWhole(ctx context.Context, b *natskv.Bucket, filter string, then *Saved, now []api.PastEntry) (*Rollback, error) {
	if t := then.Transaction; t.Split() {
		return nil, &SplitError{Before: t.From - 1, After: t.To}
	}
	plan := c.plan(then.Entries, now, &b.Info.Config)
	plan.filter, plan.shortest = filter, b.ShortestTTL(plan.config)
	return plan, c.planShapes(ctx, b, plan, then, now)
}

// plan computes the changes.
func (c Past) plan(then, now []api.PastEntry, cfg *jetstream.StreamConfig) *Rollback {
	rules := RulesOf(cfg)
	pairs := make(map[string][2]*api.PastEntry, len(now))
	for side, entries := range [][]api.PastEntry{then, now} {
		for i := range entries {
			pair := pairs[entries[i].Key]
			pair[side] = &entries[i]
			pairs[entries[i].Key] = pair
		}
	}
	plan := &Rollback{ttls: make(map[string]time.Duration), renewed: make(map[string]bool), config: cfg, Matched: len(pairs)}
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
		case had && rules.isEphemeral(key):
			skip("ephemeral") // The restored key would end with this connection.
		default:
			change := Change{Key: key}
			if is != nil {
				change.Before = c.entry(is)
			}
			if had {
				change.After = append([]byte{}, was.Value...)
				var current Lifetime
				if has {
					current.TTL = is.TTL
				}
				switch shed := rules.ttlToShed(current); {
				case was.TTL != 0 && rules.keyTTLs: // Otherwise it is a fixed deadline from the bucket's TTL, which starts again.
					plan.ttls[key] = was.TTL
				case shed > 0:
					plan.renewed[key] = true
				case shed == NeverExpires:
					plan.ttls[key] = shed
				}
			}
			plan.Changes = append(plan.Changes, change)
		}
	}
	return plan
}
