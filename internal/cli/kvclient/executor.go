package kvclient

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// attemptsMax bounds the repetitions of a transaction after conflicts that do not concern its keys.
const attemptsMax = 50

var errModified = &natskv.Kind{Class: natskv.ClassConflict, Text: "another client changed a key after the preview"}

// modifiedError is errModified with the keys.
type modifiedError struct{ keys []string }

func (e *modifiedError) Error() string { return errModified.Error() }
func (e *modifiedError) Unwrap() error { return errModified }

// conflicted reports whether a transaction failed because a key was not as planned.
func conflicted(err error) bool { return errors.Is(err, errModified) || natskv.WrongRevision(err) }

// executor writes the planned changes of an import or a rollback, on the condition that the keys are still as the
// preview showed them. executor_parts.go has the steps for a plan that exceeds one transaction.
type executor struct {
	client Client
	bucket string         // has the keys that the plan has read; it may be a mirror
	origin *natskv.Bucket // takes the transactions
	scope  string         // the filter of the plan's keys; only an enclosing shape lies outside it

	revision uint64 // the newest that the plan has seen in scope
	fence    fence  // cleared by the first write
	marking  bool   // the current transaction marks shapes as incomplete

	// keepsMarkers makes a newer delete or purge marker a conflict, so that a rollback does not undo a purge that follows
	// its preview.
	keepsMarkers bool

	// The hooks may be nil.
	ttl    func(key string) (string, error)                   // returns the TTL header of a put, or ""
	rebase func(c *Change, now jetstream.KeyValueEntry) error // adapts a change to a newer enclosing shape
}

// fence is what the first transaction of a plan requires of the keys that it does not write.
type fence struct {
	keys    []Change // are unchanged
	filters []string // match no put after executor.revision
}

// commit makes writes in one transaction, and returns a result for each. A check that the server or the user cannot make
// is replaced by a comparison just before the transaction.
func (x *executor) commit(ctx context.Context, writes, checks []Change) ([]ChangeResult, error) {
	x.client.Tolerate("STREAM.UPDATE") // See natskv.ErrAtomicDenied.
	checkKeys, checkFilters := len(checks)+len(x.fence.keys) > 0, len(x.fence.filters) > 0
	var err error
	for range attemptsMax {
		var ops []natskv.Op
		if ops, err = x.writeOps(writes); err != nil {
			break
		}
		if checkKeys {
			ops = append(ops, x.keyChecks(checks)...)
		}
		if checkFilters {
			ops = append(ops, x.filterChecks()...)
		}
		var last uint64
		last, err = x.origin.Commit(ctx, ops)
		tooLong := tooLarge(err) || natskv.HasCode(err, api.ErrAtomicTooLarge.ErrCode)
		refused := tooLong || errors.Is(err, natskv.ErrNoNativeChecks) || errors.Is(err, natskv.ErrCheckDenied)
		switch {
		case err == nil:
			x.fence = fence{}
			return committed(len(writes), last), nil
		case natskv.WrongRevision(err):
		case checkKeys && (tooLong || refused && !checkFilters):
			checkKeys = false
		case checkFilters && (refused || natskv.Denied(err) || natskv.HasCode(err, api.ErrConditionInvalid.ErrCode, api.ErrAtomicIncomplete.ErrCode)):
			checkFilters = false
		default:
			return uncommitted(len(writes), err), err
		}
		changed, failed := x.compare(ctx, writes, checks)
		if failed != nil {
			return uncommitted(len(writes), failed), failed
		}
		if natskv.WrongRevision(err) && !changed {
			break // It would fail again, for example on a key that the user may not read.
		}
	}
	return uncommitted(len(writes), err), err
}

func (x *executor) writeOps(writes []Change) (ops []natskv.Op, err error) {
	for _, c := range writes {
		op := x.condition(c)
		op.Value, op.Header, op.Splittable = c.After, x.client.header(), true
		if c.After == nil {
			op.Operation = kv.Delete
		} else if x.ttl != nil {
			ttl, err := x.ttl(c.Key)
			if err != nil {
				return nil, err
			}
			if ttl != "" {
				op.Header.Set(jetstream.MsgTTLHeader, ttl)
			}
		}
		ops = append(ops, op)
	}
	return ops, nil
}

func (x *executor) keyChecks(checks []Change) (ops []natskv.Op) {
	for _, c := range slices.Concat(checks, x.fence.keys) {
		op := x.condition(c)
		op.CheckOnly, op.NativeCheck = true, true
		ops = append(ops, op)
	}
	return ops
}

func (x *executor) filterChecks() (ops []natskv.Op) {
	for _, filter := range x.fence.filters {
		ops = append(ops, natskv.Op{Key: filter, NoPutsAfter: new(x.revision), CheckOnly: true, NativeCheck: true})
	}
	return ops
}

// condition returns a step that requires the key to be as it was planned.
func (x *executor) condition(c Change) natskv.Op {
	if c.Before != nil && !c.Exists() && !x.keepsMarkers { // A marker may be compacted at any time.
		return natskv.Op{Key: c.Key, Absent: true}
	}
	return natskv.Op{Key: c.Key, Revision: new(c.revision())}
}

// committed returns the results of a transaction whose last write got the given revision.
func committed(writes int, last uint64) []ChangeResult {
	results := make([]ChangeResult, writes)
	for i := range results {
		results[i].Revision = last - uint64(writes-1-i)
	}
	return results
}

func uncommitted(writes int, err error) []ChangeResult {
	return slices.Repeat([]ChangeResult{{Err: err}}, writes)
}

// compare reads the keys again, and returns a *modifiedError if that invalidates a transaction. Otherwise it updates
// the conditions in writes, checks and the fence, and reports whether the bucket has changed at all.
func (x *executor) compare(ctx context.Context, writes, checks []Change) (changed bool, err error) {
	entries, err := x.client.Entries(ctx, x.bucket, x.scope, true)
	if err != nil {
		return false, err
	}
	modified := map[string]bool{}
	for _, list := range [][]Change{writes, checks, x.fence.keys} {
		for i := range list {
			c := &list[i]
			now := Change{Before: entries[c.Key]}
			if x.encloses(*c) {
				shape, err := x.client.Entries(ctx, x.bucket, c.Key, true)
				if err != nil {
					return false, err
				}
				now.Before = shape[c.Key]
			}
			switch {
			case now.revision() == c.revision():
			case !now.Exists() && !c.Exists() && (now.Before == nil || !x.keepsMarkers):
				c.Before, changed = now.Before, true
			case x.encloses(*c) && now.Exists() && x.rebase != nil:
				changed = true
				if err := x.rebase(c, now.Before); err != nil {
					modified[c.Key] = true
				}
			default:
				modified[c.Key] = true
			}
		}
	}
	for key := range Values(entries) { // order: into a map
		fenced := slices.ContainsFunc(x.fence.filters, func(filter string) bool { return subject.Match(filter, key) })
		// An invalid key may be one that the file has and the import skips.
		if e := entries[key]; fenced && e.Revision() > x.revision && kv.ValidKey(key) && !isLeased(e) {
			modified[key] = true
		}
	}
	if len(modified) > 0 {
		return true, &modifiedError{slices.Sorted(maps.Keys(modified))}
	}
	before := x.revision
	x.advance(entries)
	return changed || x.revision != before, nil
}

// encloses reports whether a change is that of an enclosing shape.
func (x *executor) encloses(c Change) bool { return !subject.Match(x.scope, c.Key) }

// advance records that the plan agrees with entries.
func (x *executor) advance(entries map[string]jetstream.KeyValueEntry) {
	for key, e := range entries { // order: a maximum
		if subject.Match(x.scope, key) {
			x.revision = max(x.revision, e.Revision())
		}
	}
}
