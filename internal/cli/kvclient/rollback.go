package kvclient

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Size limits for each transaction that a rollback writes. They match the server's limits, which count subjects and
// headers as well as values.
const (
	rollbackChangesMax = 1000
	rollbackBytesMax   = 16 << 20
	rollbackOverhead   = 512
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
	fences  []natskv.Op              // checks of the first transaction; see fenceImports
	agedOut bool                     // the bucket's TTL is the reason for a skip
	ttls    map[string]time.Duration // by key; see api.PastEntry.TTL
	made    time.Time
	config  *jetstream.StreamConfig
}

// TTLsExtended lists the keys whose remaining TTL is shorter than the bucket allows, so that they will expire later.
func (plan *Rollback) TTLsExtended() (keys []string, to time.Duration) {
	to = natskv.ShortestTTL(plan.config)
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
type SplitError struct{ Before, After uint64 }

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
		return nil, c.notRetained(b, filter)
	}
	cfg, made := &b.Info.Config, time.Now()
	c.At.txn = nil // Only this filter counts.
	then, err := c.read(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	now, err := Past{c.Client, c.Bucket, new(Moment)}.read(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	if c.At.txn == nil {
		if c.At.txn, err = unreportedSplit(ctx, b, filter, then, now); err != nil {
			return nil, Explain(err, c.Bucket, filter)
		}
	}
	shapes, err := c.pastShapes(ctx, b, filter)
	if err != nil {
		return nil, err
	}
	plan, err := c.planWhole(ctx, b, filter, &Saved{then, shapes, c.At.txn}, now)
	if err != nil {
		return nil, err
	}
	plan.made, plan.agedOut = made, agedOut(then, plan, b.Info.TimeStamp.Add(time.Since(made)))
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
		return nil, &SplitError{t.From - 1, t.To}
	}
	plan := c.plan(then.Entries, now, &b.Info.Config)
	plan.filter = filter
	return plan, c.planShapes(ctx, b, plan, then, now)
}

// plan computes the changes.
func (c Past) plan(then, now []api.PastEntry, cfg *jetstream.StreamConfig) *Rollback {
	// In a bucket with the keep_ttl setting, a write without a TTL inherits the TTL of the value that it replaces.
	inherits := cfg.Metadata[api.MetadataKeepTTL] == "true" && cfg.MaxAge == 0
	ephemeral := (&api.StreamConfig{Metadata: cfg.Metadata}).EphemeralFilters()
	pairs := make(map[string][2]*api.PastEntry, len(now))
	for side, entries := range [][]api.PastEntry{then, now} {
		for i := range entries {
			pair := pairs[entries[i].Key]
			pair[side] = &entries[i]
			pairs[entries[i].Key] = pair
		}
	}
	plan := &Rollback{ttls: make(map[string]time.Duration), config: cfg, Matched: len(pairs)}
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
		case had && slices.ContainsFunc(ephemeral, func(filter string) bool { return subject.Match(filter, key) }):
			skip("ephemeral") // The restored key would end with this connection.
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

// Roll carries out a rollback plan in as few transactions as possible, writing each key with compare-and-swap. It stops
// at the first failure, and returns the results of the changes made until then.
func (c Past) Roll(ctx context.Context, plan *Rollback) (results []ChangeResult, err error) {
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err != nil {
		return nil, Explain(err, c.Bucket, "")
	}
	if err := c.mark(ctx, b, plan); err != nil {
		return nil, c.explainRoll(err)
	}
	for len(results) < len(plan.Changes) {
		remaining := plan.Changes[len(results):]
		batch := firstBatch(remaining)
		revision, err := c.commit(ctx, b, plan, batch, shapeChecks(remaining[len(batch):]))
		retry := false
		switch {
		case err == nil:
			for i := range batch {
				results = append(results, ChangeResult{Revision: revision - uint64(len(batch)-1-i)})
			}
		case natskv.WrongRevision(err):
			retry = forgetCompacted(ctx, b, batch)
		case natskv.Denied(err):
			retry = c.dropEnclosingShape(plan, batch, err)
		}
		if err != nil && !retry {
			return results, c.explainRoll(err)
		}
	}
	return results, nil
}

// commit makes changes in one transaction. It does without the checks where the server cannot make them.
func (c Past) commit(ctx context.Context, b *natskv.Bucket, plan *Rollback, batch []Change, checks []natskv.Op) (revision uint64, err error) {
	steps, err := plan.steps(batch)
	if err != nil {
		return 0, err
	}
	ops := c.ops(steps)
	for i := range ops {
		ops[i].Splittable = true
	}
	checks = slices.Concat(checks, plan.fences)
	revision, err = b.Commit(ctx, slices.Concat(ops, checks))
	ofKeys := slices.DeleteFunc(slices.Clone(checks), func(op natskv.Op) bool { return op.NoPutsAfter != nil })
	for _, fewer := range [][]natskv.Op{ofKeys, nil} { // Before format 14, a server can check keys but no filter.
		if len(fewer) < len(checks) && natskv.Permanent(err) && !natskv.WrongRevision(err) {
			checks = fewer
			revision, err = b.Commit(ctx, slices.Concat(ops, checks))
		}
	}
	if err == nil {
		plan.fences = nil
	}
	return revision, err
}

// forgetCompacted makes changes expect no entry where they expect a marker that has been compacted since the preview. It
// reports whether there were any.
func forgetCompacted(ctx context.Context, b *natskv.Bucket, changes []Change) (found bool) {
	for i := range changes {
		if c := &changes[i]; c.Before != nil && !c.Exists() {
			last, err := b.Last(ctx, c.Key)
			if err != nil || last.Exists() {
				return false
			}
			if last.Revision == 0 {
				c.Before, found = nil, true
			}
		}
	}
	return found
}

// explainRoll turns the error of a rollback transaction into advice for the user.
func (c Past) explainRoll(err error) error {
	var largest *natskv.PartsError
	var refused *jetstream.APIError
	switch {
	case natskv.WrongRevision(err):
		return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("a key of %s changed after the rollback was previewed", c.Bucket)}
	case !errors.As(err, &largest) || !errors.As(err, &refused):
		return Explain(err, c.Bucket, "")
	}
	e := &cli.Error{Code: cli.ExitGeneral,
		Err: fmt.Errorf("key %s is too large for a transaction (%s)", largest.Key, cli.Plural(largest.Size, "byte"))}
	switch uint16(refused.ErrorCode) {
	case api.ErrMessageExceedsMaximum.ErrCode:
		e.Hints = []string{"it exceeds the bucket's --max-value-size or the server's max_payload; raise the limit, or use a filter that excludes the key"}
	// These errors mean that the cluster cannot accept a value that is split over several messages. An older server
	// does not recognize the parts, so it reports a missing batch sequence or an incomplete batch.
	case api.ErrBatchPartsHeld.ErrCode, api.ErrAtomicSequenceMissing.ErrCode, api.ErrAtomicIncomplete.ErrCode:
		e.Err = fmt.Errorf("%w: %s", e.Err, refused.Description)
		e.Hints = []string{"a value within about 150 bytes of the size limit needs cluster format 10; check the format: cleat cluster upgrade status",
			"until then, raise --max-value-size or max_payload, or use a filter that excludes the key"}
	default:
		return Explain(err, c.Bucket, "")
	}
	return e
}

// firstBatch returns as many changes from the start of the list as fit in one transaction.
func firstBatch(changes []Change) []Change {
	size := 0
	for i, change := range changes {
		size += rollbackOverhead + len(change.Key) + len(change.After)
		if i == rollbackChangesMax || size > rollbackBytesMax && i > 0 {
			return changes[:i]
		}
	}
	return changes
}

func (plan *Rollback) steps(changes []Change) (steps []Step, err error) {
	for _, change := range changes {
		step, err := plan.step(change)
		if err != nil {
			return nil, err
		}
		steps = append(steps, step)
	}
	return steps, nil
}

// step returns the conditional write that makes a change.
func (plan *Rollback) step(change Change) (Step, error) {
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
			return step, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("the earlier value of %s expired after the rollback was previewed", change.Key)}
		}
		step.ttl = strconv.FormatInt(int64((ttl+time.Second-1)/time.Second), 10)
	}
	return step, nil
}
