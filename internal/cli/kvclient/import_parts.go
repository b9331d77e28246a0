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
	"github.com/cleatkv/cleat/internal/subject"
)

// Guarded reports whether exports can tell that the import is incomplete.
func (p *Import) Guarded() bool {
	marks, _ := p.shapeChanges()
	return len(marks) > 0
}

// checkInterrupted refuses to remove the mark of an unfinished import or rollback while keeping values that it may have
// written or was about to delete, because hosts would then load a part of it. A file with all keys of the marked shape
// counts as its repetition.
func (p *Import) checkInterrupted(entries map[string]jetstream.KeyValueEntry, wanted keyfile.Keys) error {
	lacks := func(key string) bool {
		_, inFile := wanted[key]
		return !inFile
	}
	for _, shape := range p.Changes {
		if !keyfile.IsShapeKey(shape.Key) || !shape.Exists() {
			continue
		}
		marked := keyfile.Keys{shape.Key: shape.Before.Value()}
		if marked.Incomplete(p.scope) == "" || keyfile.IsIncomplete(shape.Key, shape.After, p.scope) {
			continue
		}
		// Of the keys that this import leaves alone: one with a value, and one written and one deleted since the mark.
		var kept, written, deleted string
		for _, key := range slices.Sorted(maps.Keys(entries)) {
			e, pruned := entries[key], p.prune != "" && subject.Match(p.prune, key)
			if !lacks(key) || pruned || isLeased(e) || !subject.Match(fileKeys(shape.Key), key) {
				continue
			}
			switch later := e.Revision() > shape.revision(); {
			case e.Operation() == jetstream.KeyValuePut && later:
				kept, written = key, key
			case e.Operation() == jetstream.KeyValuePut:
				kept = key
			case later:
				deleted = key
			}
		}
		var err error
		switch {
		case written != "" && slices.ContainsFunc(marked.Named(p.scope), lacks):
			err = fmt.Errorf("%s was written during an incomplete import or rollback, and the file lacks it", written)
		case deleted != "" && kept != "":
			err = fmt.Errorf("an incomplete import or rollback has deleted %s but not %s, and the file lacks both", deleted, kept)
		default:
			continue
		}
		return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("nothing was changed: %w", err),
			Hints: []string{"repeat that command with the same options, or roll it back"}}
	}
	return nil
}

// shapeChanges returns the marks and the final shapes of an import in parts, in the same order; see executor_parts.go.
func (p *Import) shapeChanges() (marks, finals []Change) {
	for i, c := range slices.Concat(p.Changes, p.unchanged) {
		if !keyfile.IsShapeKey(c.Key) {
			continue
		}
		value := c.After
		if value == nil {
			value = c.Before.Value()
		}
		if i >= len(p.Changes) {
			c.After = value
		}
		if marked := keyfile.MarkIncomplete(c.Key, value, p.scope); marked != nil {
			marks, finals = append(marks, Change{c.Key, c.Before, marked}), append(finals, c)
		}
	}
	if !fitsOnePart(marks) { // This is a copy of a bucket with very many files.
		return nil, nil
	}
	return marks, finals
}

func (p *Import) applyInParts(ctx context.Context) ([]ChangeResult, error) {
	marks, finals := p.shapeChanges()
	if len(marks) == 0 {
		return p.applyEach(ctx, p.Changes), nil
	}
	isShape := func(c Change) bool {
		return keyfile.IsShapeKey(c.Key) && slices.ContainsFunc(marks, func(m Change) bool { return m.Key == c.Key })
	}
	p.fence.keys = slices.DeleteFunc(slices.Concat(p.Changes, p.unchanged), isShape)
	err := p.mark(ctx, p.write, marks, finals)
	switch {
	case p.deniesEnclosing(err):
		return nil, ErrEnclosingShape
	case (natskv.Denied(err) || tooLarge(err)) && !slices.ContainsFunc(p.Changes, isShape):
		p.client.warn("exports may see a part of this import, because it cannot write " + marks[0].Key)
		return p.applyEach(ctx, p.Changes), nil
	case err != nil && natskv.NoEffect(err):
		return p.resultsOf(nil, nil), p.explain(ctx, err)
	case err != nil:
		return p.resultsOf(nil, nil), p.explainIncomplete(ctx, err)
	}
	if i := slices.IndexFunc(finals, p.encloses); i >= 0 { // Other sections may have changed since the plan.
		if finals[i].After, err = p.graft(finals[i]); err != nil {
			return p.resultsOf(nil, nil), p.explainIncomplete(ctx, err)
		}
	}
	// Deletes come last, because a reader of single keys may still need an old one.
	puts := slices.DeleteFunc(slices.Clone(p.Changes), func(c Change) bool { return isShape(c) || c.After == nil })
	deletes := slices.DeleteFunc(slices.Clone(p.Changes), func(c Change) bool { return isShape(c) || c.After != nil })
	values := slices.Concat(puts, deletes)
	results, err := writeParts(ctx, p.write, values, finals)
	return p.resultsOf(slices.Concat(values, finals), results), p.explainIncomplete(ctx, err)
}

// write commits a transaction, or makes its writes one by one where that is impossible. It returns the first error.
func (p *Import) write(ctx context.Context, writes, checks []Change) ([]ChangeResult, error) {
	if !p.keyByKey {
		results, err := p.commit(ctx, writes, checks)
		full := natskv.HasCode(err, api.ErrStoreFailed.ErrCode, api.ErrAccountResourcesExceeded.ErrCode)
		if !full && p.obstacle(ctx, err) == "" {
			return results, err
		}
		p.keyByKey = true
	}
	if p.writer.bucket.Info.Config.Mirror == nil { // A mirror may not have received the marks yet.
		if _, err := p.compare(ctx, writes, checks); err != nil {
			return uncommitted(len(writes), err), err
		}
	}
	p.fence = fence{}
	results := p.applyEach(ctx, writes)
	for _, r := range results {
		if r.Err != nil && !errors.Is(r.Err, ErrSkipped) {
			return results, r.Err
		}
	}
	return results, nil
}

// resultsOf lists the results of the first of the ordered changes in the order of p.Changes.
func (p *Import) resultsOf(ordered []Change, attempted []ChangeResult) []ChangeResult {
	done := map[string]ChangeResult{}
	for i, r := range attempted {
		done[ordered[i].Key] = r
	}
	results := make([]ChangeResult, len(p.Changes))
	for i, c := range p.Changes {
		r, sent := done[c.Key]
		if !sent {
			r = ChangeResult{Err: fmt.Errorf("not sent, because %w", ErrSkipped), definite: true}
		}
		results[i] = r
	}
	return results
}

// explainIncomplete says what a failure after the first step means.
func (p *Import) explainIncomplete(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	c, code := p.writer.client, cli.ExitUnavailable
	switch {
	case natskv.Classify(err) == natskv.ClassConflict:
		code, err = cli.ExitConflict, errModified
	case natskv.NoEffect(err):
		err = c.Explain(c.ExplainWrite(ctx, err, p.writer.bucket.Name, ""))
		code = cli.ExitCode(err)
	}
	return &cli.Error{Code: code, Err: fmt.Errorf("the import stopped partway: %w", err),
		Hints: []string{"exports keep their files until an import of these keys completes, or you roll them back"}}
}

func (c Client) warn(text string) {
	if c.Warn != nil {
		c.Warn(text)
	}
}
