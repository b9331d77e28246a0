package kvclient

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// A rollback keeps nested files whole. A shape that its filter matches is restored like any key, and one that encloses
// the filter gets back the selected part. A rollback in several transactions first marks the shapes as incomplete, so
// that hosts keep their files, and writes them last.

// pastShapes reads the shapes that enclosed a filter from the retention window. The filter must have been read before.
func (c Past) pastShapes(ctx context.Context, b *natskv.Bucket, filter string) (shapes []api.PastEntry, err error) {
	at := new(*c.At)
	if revision := at.txn.Boundary(*at.req.Revision); revision != *at.req.Revision {
		at = momentAt(revision) // The shape may be on the other side of the moment, in the same transaction.
	}
	for _, key := range keyfile.ShapeKeysAbove(filter) {
		found, _, err := b.ReadAt(ctx, key, &at.req)
		if natskv.Permanent(err) {
			found = []api.PastEntry{{Key: key, Erased: true}}
		} else if err != nil {
			return nil, Explain(err, c.Bucket, key)
		}
		shapes = append(shapes, found...)
	}
	return shapes, nil
}

// planShapes completes a plan with the changes to shapes. now has the current entries of the filter.
func (c Past) planShapes(ctx context.Context, b *natskv.Bucket, plan *Rollback, then *Saved, now []api.PastEntry) error {
	if len(plan.Changes) == 0 && len(plan.Skipped) > 0 {
		return nil // No key returns, so no shape does.
	}
	earlier := map[string]api.PastEntry{}
	for _, e := range slices.Concat(then.Entries, then.Shapes) {
		if keyfile.IsShapeKey(e.Key) {
			earlier[e.Key] = e
		}
	}
	if err := c.checkImportsComplete(plan, earlier); err != nil {
		return err
	}
	var shapes []Change // the existing ones, unchanged
	for i := range now {
		if e := &now[i]; keyfile.IsShapeKey(e.Key) && !e.Deleted {
			shapes = append(shapes, Change{Key: e.Key, Before: c.entry(e), After: e.Value})
		}
	}
	readable := plan.filter
	for _, key := range keyfile.ShapeKeysAbove(plan.filter) {
		is, err := b.Newest(ctx, key)
		if natskv.Denied(err) {
			c.Tolerate(api.ReadAtSubject) // The user may read a shape key without the other keys beside it.
			if len(shapes) == 0 && len(plan.Changes) > 0 && changedWithOthers(ctx, b, readable, newest(then.Entries).Revision) {
				c.warn(fmt.Sprintf("the user may not read %s; if these keys belong to a nested file, its types and names are not rolled back", key))
			}
			break
		} else if err != nil {
			return Explain(err, c.Bucket, key)
		}
		readable = fileKeys(key)
		shape := Change{Key: key}
		if is.Exists() {
			shape.Before, shape.After = newEntry(b.Name, is), is.Value
			shapes = append(shapes, shape)
		}
		if err := plan.restoreSection(shape, earlier[key]); err != nil {
			c.warnOfShape(key, err)
		}
	}
	plan.fenceImports(shapes, now)
	if !fitsOnePart(plan.Changes) {
		plan.guard(shapes)
	}
	return nil
}

// changedWithOthers reports whether a transaction after a revision may have written keys of a filter together with other
// keys. That is all that a user who may not read a shape can see of an import that changed it.
func changedWithOthers(ctx context.Context, b *natskv.Bucket, filter string, after uint64) bool {
	open := map[uint64]uint64{} // how many members were seen, by the transaction's first revision
	req := api.ReadAtRequest{Changes: &api.RevisionRange{From: after + 1}, NoValues: true}
	_, err := b.Changes(ctx, filter, req, func(e *api.PastEntry) error {
		if t := e.Transaction; t.From > after {
			open[t.From]++
			if t.From+open[t.From]-1 == t.To {
				delete(open, t.From)
			}
		}
		return nil
	})
	return err != nil || len(open) > 0
}

// newest returns the entry with the highest revision, or the zero value.
func newest(entries []api.PastEntry) (last api.PastEntry) {
	for i := range entries {
		if entries[i].Revision > last.Revision {
			last = entries[i]
		}
	}
	return last
}

func (c Past) warnOfShape(key string, cause error) {
	c.warn(fmt.Sprintf("the types and names in %s are not rolled back: %v", key, cause))
}

// checkImportsComplete refuses to return a file to a moment at which it was written in part.
func (c Past) checkImportsComplete(plan *Rollback, shapes map[string]api.PastEntry) error {
	for key, e := range shapes { // order: any is a reason
		if subject.HasWildcard(plan.filter) && keyfile.IsIncomplete(key, e.Value, plan.filter) && plan.changesFile(key) {
			return &cli.Error{Code: cli.ExitConflict,
				Err: fmt.Errorf("nothing was rolled back: at that moment, an import or rollback had written only a part of %s", fileKeys(key)),
				Hints: []string{fmt.Sprintf("revision %d is before it, and the next change of its shape ends it: cleat kv log %s",
					e.Revision-1, cli.Words(c.Bucket, key))}}
		}
	}
	return nil
}

func fileKeys(shapeKey string) string { return keyfile.Join(keyfile.PrefixOf(shapeKey), ">") }

// changesFile reports whether the plan changes a key below a shape's prefix.
func (plan *Rollback) changesFile(shapeKey string) bool {
	prefix := strings.TrimSuffix(shapeKey, keyfile.ShapeKey)
	return slices.ContainsFunc(plan.Changes, func(c Change) bool { return strings.HasPrefix(c.Key, prefix) })
}

// restoreSection adds the change of an enclosing shape, if it needs one. shape.After is its current value.
func (plan *Rollback) restoreSection(shape Change, was api.PastEntry) error {
	if was.Erased && shape.Exists() {
		return errShapeUnreadable
	}
	if was.Deleted || was.Erased {
		was.Value = nil
	}
	if bytes.Equal(shape.After, was.Value) {
		return nil
	}
	restored, err := keyfile.RestoreShape(shape.Key, shape.After, was.Value, plan.filter)
	if err == nil && !bytes.Equal(restored, shape.After) {
		shape.After = restored
		plan.Changes = append(plan.Changes, shape)
	}
	return err
}

var errShapeUnreadable = errors.New("its earlier value was purged, or cannot be read")

// fenceImports makes the first transaction fail if a file that it changes is written after the preview. An import writes
// only the keys that differ, so the rollback's own conditions could miss it, and leave a mixture of two versions.
func (plan *Rollback) fenceImports(shapes []Change, now []api.PastEntry) {
	plan.seen = newest(now).Revision
	for _, shape := range shapes {
		if keys, ok := subject.Intersect(plan.filter, fileKeys(shape.Key)); ok && subject.HasWildcard(keys) && plan.changesFile(shape.Key) {
			plan.fence.filters = append(plan.fence.filters, keys)
			if plan.indexOf(shape.Key) < 0 {
				plan.fence.keys = append(plan.fence.keys, shape)
			}
		}
	}
}

// guard plans a mark for each existing shape whose file changes, and moves all shapes to the end of the changes.
func (plan *Rollback) guard(existing []Change) {
	for _, shape := range existing {
		marked := keyfile.MarkIncomplete(shape.Key, shape.After, plan.filter)
		if marked == nil || !plan.changesFile(shape.Key) {
			continue
		}
		plan.marks = append(plan.marks, Change{Key: shape.Key, Before: shape.Before, After: marked})
		if plan.indexOf(shape.Key) < 0 {
			plan.Changes = append(plan.Changes, shape) // This removes the mark.
		}
	}
	var keys, shapes []Change
	for _, c := range plan.Changes {
		if keyfile.IsShapeKey(c.Key) {
			shapes = append(shapes, c)
		} else {
			keys = append(keys, c)
		}
	}
	plan.Changes = append(keys, shapes...)
}

func (plan *Rollback) indexOf(key string) int {
	return slices.IndexFunc(plan.Changes, func(c Change) bool { return c.Key == key })
}

// dropEnclosingShape removes from the plan the outermost shape of a denied transaction that is outside the filter,
// because a user may be allowed to write only a section. It returns the shape's key, or "".
func (c Past) dropEnclosingShape(plan *Rollback, failed []Change, cause error) string {
	for _, key := range slices.Backward(keyfile.ShapeKeysAbove(plan.filter)) {
		if natskv.Denied(cause) && len(plan.Changes) > 1 && slices.ContainsFunc(failed, func(c Change) bool { return c.Key == key }) {
			i := plan.indexOf(key)
			plan.Changes = slices.Delete(plan.Changes, i, i+1)
			c.warnOfShape(key, cause)
			return key
		}
	}
	return ""
}
