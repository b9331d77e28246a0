package kvclient

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// importAttemptsMax bounds the repetitions of a transaction after conflicts that do not concern its keys.
const importAttemptsMax = 50

var errModified = &natskv.Kind{Class: natskv.ClassConflict, Text: "another client changed a key after the preview"}

// modifiedError is errModified with the keys.
type modifiedError struct{ keys []string }

func (e *modifiedError) Error() string { return errModified.Error() }
func (e *modifiedError) Unwrap() error { return errModified }

// importTxn is one transaction of an import.
type importTxn struct {
	*Import
	writes, checks []Change
	first          bool // the import has written nothing yet, so a new key under its prune filter is a conflict
	marks          bool // the writes mark shapes as incomplete
}

// commit returns a result for each write. A check that the server or the user cannot make is replaced by a comparison just
// before the transaction.
func (t *importTxn) commit(ctx context.Context) ([]ChangeResult, error) {
	t.writer.client.Tolerate("STREAM.UPDATE") // See natskv.ErrAtomicDenied.
	checkKeys, checkFilter := len(t.checks) > 0, t.first && t.prune != ""
	var err error
	for range importAttemptsMax {
		var revision uint64
		revision, err = t.origin.Commit(ctx, t.ops(checkKeys, checkFilter))
		tooLong := tooLarge(err) || natskv.HasCode(err, api.ErrAtomicTooLarge.ErrCode)
		refused := tooLong || errors.Is(err, natskv.ErrNoNativeChecks) || errors.Is(err, natskv.ErrCheckDenied)
		switch {
		case natskv.WrongRevision(err):
		case checkKeys && (tooLong || refused && !checkFilter):
			checkKeys = false
		case checkFilter && (refused || natskv.Denied(err) || natskv.HasCode(err, api.ErrConditionInvalid.ErrCode, api.ErrAtomicIncomplete.ErrCode)):
			checkFilter = false
		default:
			return t.results(revision, err), err
		}
		changed, failed := t.compare(ctx)
		if failed != nil {
			return t.results(0, failed), failed
		}
		if natskv.WrongRevision(err) && !changed {
			break // It would fail again, for example on a key that the user may not read.
		}
	}
	return t.results(0, err), err
}

func (t *importTxn) ops(checkKeys, checkFilter bool) (ops []natskv.Op) {
	for _, c := range t.writes {
		op := c.condition()
		op.Value, op.Header, op.Splittable = c.After, t.writer.client.header(), true
		if c.After == nil {
			op.Operation = kv.Delete
		}
		ops = append(ops, op)
	}
	if checkKeys {
		for _, c := range t.checks {
			op := c.condition()
			op.CheckOnly, op.NativeCheck = true, true
			ops = append(ops, op)
		}
	}
	if checkFilter {
		ops = append(ops, natskv.Op{Key: t.prune, NoPutsAfter: new(t.revision), CheckOnly: true, NativeCheck: true})
	}
	return ops
}

// condition returns a step that requires the key to be as it was planned.
func (c *Change) condition() natskv.Op {
	if c.Before != nil && !c.Exists() { // A marker may be compacted at any time.
		return natskv.Op{Key: c.Key, Absent: true}
	}
	return natskv.Op{Key: c.Key, Revision: new(c.revision())}
}

func (t *importTxn) results(last uint64, err error) []ChangeResult {
	results := make([]ChangeResult, len(t.writes))
	for i := range results {
		results[i].Err = err
		if err == nil && t.writes[i].After != nil {
			results[i].Revision = last - uint64(len(results)-1-i)
		}
	}
	return results
}

// compare reads the keys again, and returns a *modifiedError if that invalidates the transaction. Otherwise it updates
// the transaction's conditions, and reports whether the bucket has changed at all.
func (t *importTxn) compare(ctx context.Context) (changed bool, err error) {
	entries, err := t.writer.client.Entries(ctx, t.writer.bucket.Name, t.scope, true)
	if err != nil {
		return false, err
	}
	modified := map[string]bool{}
	for _, list := range [][]Change{t.writes, t.checks} {
		for i := range list {
			c := &list[i]
			now := Change{Before: entries[c.Key]}
			if t.encloses(*c) {
				shape, err := t.writer.client.Entries(ctx, t.writer.bucket.Name, c.Key, true)
				if err != nil {
					return false, err
				}
				now.Before = shape[c.Key]
			}
			switch {
			case now.revision() == c.revision():
			case !now.Exists() && !c.Exists():
				c.Before, changed = now.Before, true
			case t.encloses(*c) && now.Exists():
				changed = true
				if err := t.rebase(c, now.Before); err != nil {
					modified[c.Key] = true
				}
			default:
				modified[c.Key] = true
			}
		}
	}
	for key := range Values(entries) { // order: into a map
		// An invalid key may be one that the file has and the import skips.
		e := entries[key]
		if t.first && t.prune != "" && e.Revision() > t.revision && subject.Match(t.prune, key) && kv.ValidKey(key) && !isLeased(e) {
			modified[key] = true
		}
	}
	if len(modified) > 0 {
		return true, &modifiedError{slices.Sorted(maps.Keys(modified))}
	}
	before := t.revision
	t.advance(entries)
	return changed || t.revision != before, nil
}

// rebase adapts the change of the enclosing shape to a newer entry, in which only other sections may differ.
func (t *importTxn) rebase(c *Change, now jetstream.KeyValueEntry) (err error) {
	if !bytes.Equal(t.section(c.Key, now.Value()), t.section(c.Key, c.Before.Value())) {
		return errModified
	}
	c.Before = now
	if c.After == nil { // It is a check.
		return nil
	}
	c.After, err = t.graft(*c)
	if err == nil && t.marks {
		c.After = keyfile.MarkIncomplete(c.Key, c.After, t.scope)
	}
	return err
}

// graft returns the enclosing shape of c.Before, with the import's section of c.After.
func (p *Import) graft(c Change) ([]byte, error) {
	return keyfile.WithSection(c.Key, c.Before.Value(), strings.TrimSuffix(p.scope, ".>"), p.section(c.Key, c.After))
}

// section returns the import's part of a value of the enclosing shape.
func (p *Import) section(key string, value []byte) []byte {
	return keyfile.SectionOf(key, value, strings.TrimSuffix(p.scope, ".>"))
}
