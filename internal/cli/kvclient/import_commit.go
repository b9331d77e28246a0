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
	"github.com/cleatkv/cleat/internal/natskv"
)

// ErrNotAtomic means that an import has changed nothing, and is possible only with single writes. Import.NotAtomic has
// the reason.
var ErrNotAtomic = errors.New("the import cannot be one transaction")

// ErrEnclosingShape means that an import of a section has changed nothing, because the user may not write the shape of
// the enclosing file.
var ErrEnclosingShape = errors.New("the user may not write it")

// Import is the plan that gives a bucket the keys of a file.
type Import struct {
	Changes   []Change
	Wanted    int      // the number of keys that are created, updated or equal
	Leased    []string // the keys that the prune spares
	NotAtomic string   // why Apply needs more than one transaction, or ""

	executor
	writer    *Writer
	prune     string
	keyByKey  bool     // transactions are impossible
	writers   int      // the number of concurrent single writes
	unchanged []Change // the file's keys that already have their values
}

// NewImport plans an import. entries are the latest ones that match scope, with markers; see PlanImport for the rest.
// entries and wanted may also have the enclosing shape of scope, in which only the part for scope may differ.
func (c Client) NewImport(ctx context.Context, bucket, scope string, entries map[string]jetstream.KeyValueEntry, wanted keyfile.Keys, prune string) (*Import, error) {
	w, err := c.Writable(ctx, bucket)
	if err != nil {
		return nil, Explain(err, bucket, "")
	}
	p := &Import{Wanted: len(wanted), writer: w, prune: prune, writers: writersMax}
	p.executor = executor{client: w.client, bucket: w.bucket.Name, scope: scope, rebase: p.rebaseSection}
	if prune != "" {
		p.fence.filters = []string{prune}
	}
	p.advance(entries)
	p.Changes, p.Leased = PlanImport(entries, wanted, prune)
	if len(p.Changes) == 0 {
		return p, nil
	}
	if err := p.checkInterrupted(entries, wanted); err != nil {
		return nil, err
	}
	rules, _ := w.rules(ctx)
	if err := c.refuseTakeovers(ctx, w.bucket, rules, p.puts(p.Changes)); err != nil {
		return nil, err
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
		p.keyByKey, p.NotAtomic = true, "a transaction cannot reach the origin of mirror "+bucket
	case !p.origin.HasBatches():
		p.keyByKey, p.NotAtomic = true, "the server has no transactions"
	case len(p.Changes) > partChangesMax, size > partBytesMax:
		p.NotAtomic = fmt.Sprintf("a transaction holds at most %s changes and %d MiB", cli.Comma(partChangesMax), partBytesMax>>20)
	}
	return p, nil
}

// Apply makes the changes, and returns a result for each. The error is that of the transaction; single writes have
// theirs in the results. After ErrNotAtomic, the caller may tell the user and call Apply again.
func (p *Import) Apply(ctx context.Context) (results []ChangeResult, err error) {
	if p.NotAtomic != "" {
		results, err = p.applyInParts(ctx)
	} else {
		results, err = p.applyAll(ctx)
	}
	for i := range results {
		if p.Changes[i].After == nil {
			results[i].Revision = 0 // A single write does not learn that of a delete, so no import reports it.
		}
	}
	if err != nil {
		return results, err
	}
	var stored []Change
	for i, change := range p.Changes {
		if results[i].Err == nil {
			stored = append(stored, change)
		}
	}
	p.writer.client.warnOfLifetimes(ctx, p.writer.bucket, p.puts(stored))
	return results, nil
}

// puts returns the changes that store a value.
func (p *Import) puts(changes []Change) (puts []overwrite) {
	h := p.writer.client.header()
	for _, change := range changes {
		if change.After == nil {
			continue
		}
		prior := natskv.Entry{Key: change.Key}
		if e, ok := change.Before.(*Entry); ok {
			prior = e.entry
		}
		puts = append(puts, overwrite{prior, h})
	}
	return puts
}

func (p *Import) applyAll(ctx context.Context) ([]ChangeResult, error) {
	p.fence.keys = p.unchanged
	results, err := p.commit(ctx, p.Changes, nil)
	if p.deniesEnclosing(err) {
		return nil, ErrEnclosingShape
	}
	if reason := p.obstacle(ctx, err); reason != "" {
		p.keyByKey, p.NotAtomic = true, reason
		return nil, ErrNotAtomic
	}
	return results, p.explain(ctx, err)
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
		var keys []string
		if modified, ok := errors.AsType[*modifiedError](err); ok {
			keys = modified.keys
		}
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
