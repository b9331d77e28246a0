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

// An import that is not one transaction has three steps if it has shapes:
//
//  1. It marks the shapes as incomplete, so that exports keep their files.
//  2. It writes the values. Each transaction requires the marks, so the import stops once another one, or a rollback,
//     has taken over.
//  3. It writes the final shapes.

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
			Hints: []string{"repeat that command with the same options, roll it back, or delete such keys with --prune " + cli.Words(p.scope)}}
	}
	return nil
}

// shapeChanges returns the writes of the first and the last step, in the same order.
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
	if partLength(marks) < len(marks) { // This is a copy of a bucket with very many files.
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
	others := slices.DeleteFunc(slices.Concat(p.Changes, p.unchanged), isShape)
	marked, err := p.write(ctx, importTxn{Import: p, writes: marks, checks: others, first: true, marks: true})
	switch {
	case p.deniesEnclosing(err):
		return nil, ErrEnclosingShape
	case (natskv.Denied(err) || tooLarge(err)) && !slices.ContainsFunc(p.Changes, isShape):
		p.warn("exports may see a part of this import, because it cannot write " + marks[0].Key)
		return p.applyEach(ctx, p.Changes), nil
	case err != nil && natskv.NoEffect(err):
		return p.resultsOf(nil), p.explain(ctx, err)
	}
	done := map[string]ChangeResult{}
	if err == nil {
		for i, m := range marks {
			stored := natskv.Entry{Key: m.Key, Value: m.After, Revision: marked[i].Revision}
			marks[i] = Change{Key: m.Key, Before: newEntry(p.writer.bucket.Name, &stored)}
		}
		err = p.finish(ctx, slices.DeleteFunc(slices.Clone(p.Changes), isShape), marks, finals, done)
	}
	return p.resultsOf(done), p.explainIncomplete(ctx, err)
}

// finish makes the second and the third step, and records the result of each write in done.
func (p *Import) finish(ctx context.Context, values, marks, finals []Change, done map[string]ChangeResult) (err error) {
	write := func(writes, checks []Change) error {
		results, err := p.write(ctx, importTxn{Import: p, writes: writes, checks: checks})
		for i, c := range writes {
			done[c.Key] = results[i]
		}
		return err
	}
	// Deletes come last, because a reader of single keys may still need an old one.
	puts := slices.DeleteFunc(slices.Clone(values), func(c Change) bool { return c.After == nil })
	values = append(puts, slices.DeleteFunc(values, func(c Change) bool { return c.After != nil })...)
	for len(values) > 0 {
		n := partLength(values)
		if err := write(values[:n], marks); err != nil {
			return err
		}
		values = values[n:]
	}
	for i := range finals {
		finals[i].Before = marks[i].Before
		if p.encloses(finals[i]) { // Other sections may have changed since the plan.
			if finals[i].After, err = p.graft(finals[i]); err != nil {
				return err
			}
		}
	}
	return write(finals, nil)
}

// partLength returns how many changes from the start of a list fit into one transaction.
func partLength(changes []Change) int {
	size := 0
	for i, c := range changes {
		size += rollbackOverhead + len(c.Key) + len(c.After)
		if i == rollbackChangesMax || i > 0 && size > rollbackBytesMax {
			return i
		}
	}
	return len(changes)
}

// write commits a transaction, or makes its writes one by one where that is impossible. It returns the first error.
func (p *Import) write(ctx context.Context, t importTxn) ([]ChangeResult, error) {
	if !p.keyByKey {
		results, err := t.commit(ctx)
		full := natskv.HasCode(err, api.ErrStoreFailed.ErrCode, api.ErrAccountResourcesExceeded.ErrCode)
		if !full && p.obstacle(ctx, err) == "" {
			return results, err
		}
		p.keyByKey = true
	}
	if p.writer.bucket.Info.Config.Mirror == nil { // A mirror may not have received the marks yet.
		if _, err := t.compare(ctx); err != nil {
			return t.results(0, err), err
		}
	}
	results := p.applyEach(ctx, t.writes)
	for _, r := range results {
		if r.Err != nil && !errors.Is(r.Err, ErrSkipped) {
			return results, r.Err
		}
	}
	return results, nil
}

// resultsOf lists the results in the order of the changes.
func (p *Import) resultsOf(done map[string]ChangeResult) []ChangeResult {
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

func (p *Import) warn(text string) {
	if warn := p.writer.client.Warn; warn != nil {
		warn(text)
	}
}
