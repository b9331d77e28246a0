package kvclient

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ErrNotAtomic means that an import has changed nothing, and is possible only with single writes. Import.NotAtomic has
// the reason.
var ErrNotAtomic = errors.New("the import cannot be one transaction")

// Import is the plan that gives a bucket the keys of a file.
type Import struct {
	Changes   []Change
	Leased    []string // the keys that the prune spares
	NotAtomic string   // why Apply writes the keys one by one, or ""

	writer    *Writer
	origin    *natskv.Bucket // takes the transaction
	scope     string
	writers   int      // the number of concurrent single writes
	unchanged []Change // the file's keys that already have their values
}

// NewImport plans an import. entries are the latest ones that match scope, with markers; see PlanImport for the rest.
func (c Client) NewImport(ctx context.Context, bucket, scope string, entries map[string]jetstream.KeyValueEntry, wanted keyfile.Keys, prune string) (*Import, error) {
	w, err := c.Writable(ctx, bucket)
	if err != nil {
		return nil, Explain(err, bucket, "")
	}
	p := &Import{writer: w, scope: scope, writers: writersMax}
	if p.Changes, p.Leased = PlanImport(entries, wanted, prune); len(p.Changes) == 0 {
		return p, nil
	}
	equal, size := maps.Clone(wanted), 0
	for _, change := range p.Changes {
		delete(equal, change.Key)
		size += len(change.Key) + len(change.After)
	}
	for _, key := range slices.Sorted(maps.Keys(equal)) {
		p.unchanged = append(p.unchanged, Change{Key: key, Before: entries[key]})
	}
	mirror := w.bucket.Info.Config.Mirror
	switch p.origin, err = w.bucket.Origin(ctx); {
	case natskv.Temporary(err):
		return nil, Explain(err, bucket, "")
	case err != nil, mirror != nil && mirror.Name != p.origin.Info.Config.Name:
		p.NotAtomic = "a transaction cannot reach the origin of mirror " + bucket
	case !p.origin.HasBatches():
		p.NotAtomic = "the server has no transactions"
	case len(p.Changes) > rollbackChangesMax, size > rollbackBytesMax:
		p.NotAtomic = fmt.Sprintf("a transaction holds at most %s changes and %d MiB", cli.Comma(rollbackChangesMax), rollbackBytesMax>>20)
	}
	return p, nil
}

// Apply makes the changes, and returns a result for each. The error is that of the transaction; single writes have
// theirs in the results. After ErrNotAtomic, the caller may tell the user and call Apply again.
func (p *Import) Apply(ctx context.Context) (results []ChangeResult, err error) {
	if p.NotAtomic != "" {
		results = p.applyEach(ctx)
	} else if results, err = p.applyAll(ctx); err != nil {
		return results, err
	}
	c := p.writer.client
	var puts []overwrite
	for i, change := range p.Changes {
		if results[i].Err != nil || change.After == nil {
			continue
		}
		prior := natskv.Entry{Key: change.Key}
		if e, ok := change.Before.(*Entry); ok {
			prior = e.entry
		}
		puts = append(puts, overwrite{prior, c.header()})
	}
	c.warnOfLifetimes(ctx, p.writer.bucket, puts)
	return results, nil
}

func (p *Import) applyAll(ctx context.Context) ([]ChangeResult, error) {
	revision, err := p.commit(ctx)
	if p.NotAtomic = p.obstacle(ctx, err); p.NotAtomic != "" {
		return nil, ErrNotAtomic
	}
	results := make([]ChangeResult, len(p.Changes))
	for i := range results {
		if results[i].Err = err; err == nil && p.Changes[i].After != nil {
			results[i].Revision = revision - uint64(len(results)-1-i)
		}
	}
	return results, p.explain(ctx, err)
}

var errModified = &natskv.Kind{Class: natskv.ClassConflict, Text: "another client changed a key after the preview"}

func (p *Import) commit(ctx context.Context) (uint64, error) {
	c := p.writer.client
	c.Tolerate("STREAM.UPDATE") // See natskv.ErrAtomicDenied.
	var ops []natskv.Op
	for _, change := range p.Changes {
		op := natskv.Op{Key: change.Key, Value: change.After, Header: c.header(), Splittable: true}
		if change.After == nil {
			op.Operation = kv.Delete
		}
		if op.Absent = change.Before != nil && !change.Exists(); !op.Absent { // A marker may be compacted at any time.
			op.Revision = new(change.revision())
		}
		ops = append(ops, op)
	}
	for _, same := range p.unchanged {
		ops = append(ops, natskv.Op{Key: same.Key, Revision: new(same.revision()), CheckOnly: true, NativeCheck: true})
	}
	revision, err := p.origin.Commit(ctx, ops)
	checksRefused := errors.Is(err, natskv.ErrNoNativeChecks) || errors.Is(err, natskv.ErrCheckDenied) ||
		tooLarge(err) || natskv.HasCode(err, api.ErrAtomicTooLarge.ErrCode)
	if !checksRefused || len(p.unchanged) == 0 {
		return revision, err
	}
	// The writes are still one transaction, and the other keys are compared just before it.
	if modified, err := p.modified(ctx); err != nil {
		return 0, err
	} else if len(modified) > 0 {
		return 0, errModified
	}
	return p.origin.Commit(ctx, ops[:len(p.Changes)])
}

// modified returns the keys of the plan that have changed since it was made.
func (p *Import) modified(ctx context.Context) (keys []string, err error) {
	entries, err := p.writer.client.Entries(ctx, p.writer.bucket.Name, p.scope, false)
	if err != nil {
		return nil, err
	}
	for _, then := range slices.Concat(p.Changes, p.unchanged) {
		if now := entries[then.Key]; then.Exists() != (now != nil) || now != nil && now.Revision() != then.revision() {
			keys = append(keys, then.Key)
		}
	}
	return keys, nil
}

// obstacle returns a reason if the server has refused the transaction as such, and would accept each of its writes. A
// denied write, a conflict or a timeout is never one.
func (p *Import) obstacle(ctx context.Context, err error) string {
	parts, split := errors.AsType[*natskv.PartsError](err)
	switch {
	case errors.Is(err, natskv.ErrAtomicDenied), natskv.HasCode(err, api.ErrAtomicDisabled.ErrCode, api.ErrInvalidConfig.ErrCode):
		return "transactions are turned off for the bucket, and this user cannot enable them"
	case natskv.HasCode(err, api.ErrAtomicTooLarge.ErrCode):
		return "it exceeds the server's limit on the size of a transaction"
	case split && p.origin.RefusedParts(err):
		return "the value of " + parts.Key + " is too close to the size limit for a transaction on this server"
	case natskv.HasCode(err, api.ErrStoreFailed.ErrCode, api.ErrAccountResourcesExceeded.ErrCode) && p.fitsKeyByKey(ctx):
		p.writers = 1 // An account is charged for each write in flight.
		return "the bucket or its account is too full for a transaction, which needs room for the old and the new values"
	}
	return ""
}

// explain says what a failed transaction means for the bucket.
func (p *Import) explain(ctx context.Context, err error) error {
	const again = "run the import again to see the remaining changes"
	switch {
	case err == nil:
		return nil
	case natskv.Classify(err) == natskv.ClassConflict:
		e := &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("nothing was changed: %w", errModified)}
		keys, _ := p.modified(ctx) // A failure costs only the names.
		for _, key := range keys[:min(len(keys), 10)] {
			e.Hints = append(e.Hints, key+": changed by another client after the preview")
		}
		return cli.WithHints(e, again)
	case !natskv.NoEffect(err):
		return &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("the outcome of the import is unknown: %w", err),
			Hints: []string{"it is one transaction, so either all of its changes are made or none", again}}
	}
	c := p.writer.client
	return cli.WithHints(c.Explain(c.ExplainWrite(ctx, err, p.writer.bucket.Name, "")), "nothing was changed")
}
