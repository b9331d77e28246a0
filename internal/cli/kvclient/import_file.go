package kvclient

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/subject"
)

// FileImport plans the import of a parsed file. It decides where the file's shape goes, and refuses an import that
// would damage the file or exceed a limit.
type FileImport struct {
	Client Client
	Bucket string
	File   *keyfile.File
	Prefix string
	Nested bool
	Prune  string // a filter below Prefix, or ""

	enclosing string // the key of the shape of which the file is a section
	separate  bool   // the file gets a shape of its own, because the enclosing one cannot be changed
}

// SeparateShape makes later plans give a section a shape of its own, as after ErrEnclosingShape.
func (f *FileImport) SeparateShape(reason error) {
	f.Client.warn(fmt.Sprintf("the section gets a shape of its own, because the import cannot change %s: %v", f.enclosing, reason))
	f.enclosing, f.separate = "", true
}

func (f *FileImport) scope() string { return keyfile.Join(f.Prefix, ">") }

// Plan reads the bucket and returns the changes. An error may be a *keyfile.Refusal.
func (f *FileImport) Plan(ctx context.Context) (*Import, error) {
	entries, err := f.Client.Entries(ctx, f.Bucket, f.scope(), true)
	if err != nil {
		return nil, err
	}
	if f.Prune != "" {
		if err := f.Client.RequireAll(ctx, f.Bucket, f.Prune, "--prune"); err != nil {
			return nil, err
		}
	}
	for _, key := range f.File.Skipped { // It is in the file, so it must not be pruned.
		delete(entries, keyfile.Join(f.Prefix, key))
	}
	existing, leftovers := Values(entries), f.leftovers(entries)
	shapes, outer, err := f.shapes(ctx, existing)
	if err != nil {
		return nil, err
	}
	var stored []byte // the shape that the file has in the bucket
	if key := shapes.Covering(f.scope()); key != "" {
		stored = keyfile.SectionOf(key, shapes[key], f.Prefix)
	}
	wanted := f.File.Keys
	if f.Nested {
		wanted, err = f.File.KeepingTypes(leftovers, stored).PlaceShape(f.Prefix, shapes)
	}
	if outer != nil && f.Nested {
		f.enclosing = outer.Key()
		if err != nil {
			f.SeparateShape(err)
			return f.Plan(ctx)
		}
		entries[f.enclosing] = outer
	} else if err != nil {
		return nil, err
	}
	maps.DeleteFunc(leftovers, func(key string, _ []byte) bool { return wanted[key] != nil }) // inner shapes
	plan, err := f.Client.NewImport(ctx, f.Bucket, f.scope(), entries, wanted, f.Prune)
	if err != nil {
		return nil, err
	}
	if err := f.checkLeftovers(leftovers, existing, stored); err != nil {
		return nil, err
	}
	if f.enclosing != "" && plan.exceedsValueLimit(f.enclosing) {
		f.SeparateShape(errors.New("it would exceed a size limit"))
		return f.Plan(ctx)
	}
	if problems := plan.exceededLimits(); len(problems) > 0 {
		return nil, &cli.Error{Code: cli.ExitGeneral, Err: errors.New("the import exceeds a size limit"),
			Hints: append(cli.FirstLines(problems), "nothing was changed")}
	}
	f.warn(wanted, leftovers, shapes)
	return plan, nil
}

// Empties reports whether a plan deletes keys although the file has none, as after a failed export.
func (f *FileImport) Empties(plan *Import) bool {
	for key := range f.File.Keys { // order: any one decides
		if !keyfile.IsShapeKey(key) {
			return false
		}
	}
	return slices.ContainsFunc(plan.Changes, func(c Change) bool { return c.After == nil })
}

// leftovers returns the keys that the import neither writes nor prunes, apart from the state of locks and leases.
func (f *FileImport) leftovers(entries map[string]jetstream.KeyValueEntry) keyfile.Keys {
	keys := Values(entries)
	maps.DeleteFunc(keys, func(key string, _ []byte) bool {
		_, written := f.File.Keys[key]
		return written || isLeased(entries[key]) || f.prunes(key)
	})
	return keys
}

func (f *FileImport) prunes(key string) bool {
	return f.Prune != "" && keyfile.Storable(key) && subject.Match(f.Prune, key)
}

// shapes returns the shapes that the import does not prune, and the entry of the enclosing one, which may be nil.
func (f *FileImport) shapes(ctx context.Context, existing keyfile.Keys) (shapes keyfile.Keys, outer jetstream.KeyValueEntry, err error) {
	own := keyfile.Join(f.Prefix, keyfile.ShapeKey)
	shapes = existing.Shapes()
	maps.DeleteFunc(shapes, func(key string, _ []byte) bool { return key != own && f.prunes(key) })
	if f.separate {
		return shapes, nil, nil
	}
	outer, err = ShapeSearch{Client: f.Client, Bucket: f.Bucket, Insist: f.Nested}.Enclosing(ctx, f.Prefix, existing)
	if outer != nil {
		shapes[outer.Key()] = outer.Value()
	}
	return shapes, outer, err
}

// checkLeftovers refuses an import after which an application would read old keys as a part of the new file.
func (f *FileImport) checkLeftovers(leftovers, existing keyfile.Keys, stored []byte) error {
	if !f.Nested {
		err := f.File.CheckParents(existing)
		if refusal, ok := errors.AsType[*keyfile.Refusal](err); ok && stored != nil {
			for i := range refusal.Problems { // --flatten would keep the old value beside the new keys, which no export accepts.
				refusal.Problems[i].Advice = "quote the value, or change the structure of this nested file with --nested"
			}
		}
		if err != nil {
			return err
		}
	}
	stale := f.File.Damaging(leftovers, existing, stored)
	if len(stale.Keys) == 0 {
		return nil
	}
	advice := "delete them in the same transaction: --prune "
	if filter, others := f.pruneFor(stale, leftovers); len(others) == 0 {
		advice += cli.Words(filter)
	} else {
		advice = "one filter for them also matches " + cli.List(others) + ": prune the whole prefix if the file is complete, or import one list at a time"
	}
	return &cli.Error{Code: cli.ExitUsage,
		Err:   errors.New("the bucket has keys that the file lacks, inside a list or a value that the import rewrites: " + cli.List(stale.Keys)),
		Hints: []string{advice, "nothing was changed"}}
}

// pruneFor returns the filter that would also prune stale keys, and the other leftovers that it would delete.
func (f *FileImport) pruneFor(stale keyfile.Stale, leftovers keyfile.Keys) (filter string, others []string) {
	filter = keyfile.Widen(f.Prune, stale.Filter)
	return filter, slices.DeleteFunc(slices.Sorted(maps.Keys(leftovers)), func(key string) bool {
		_, isStale := slices.BinarySearch(stale.Keys, key)
		return isStale || !subject.Match(filter, key)
	})
}

// warn reports what an export will show besides the file. It names a prune only where that deletes nothing else,
// because the file may be a deliberate part.
func (f *FileImport) warn(wanted, leftovers, shapes keyfile.Keys) {
	if f.Nested {
		if f.enclosing != "" && wanted.Incomplete(f.scope()) != "" {
			f.Client.warn("exports keep waiting, because " + f.enclosing + " records an incomplete import or rollback of more than this section")
		}
		if len(leftovers) > 0 {
			f.Client.warn("an export also has these keys, which the file lacks: " + cli.List(slices.Sorted(maps.Keys(leftovers))))
		}
		return
	}
	if key := shapes.Covering(f.scope()); key != "" && wanted[keyfile.Join(f.Prefix, keyfile.ShapeKey)] == nil {
		f.Client.warn(key + " describes an earlier file; to update it for export --nested, pass --nested")
	}
	if err := shapes.CheckTypes(wanted); err != nil {
		f.Client.warn(err.Error())
	}
	if stale := f.File.StaleElements(leftovers); len(stale.Keys) > 0 {
		text := "the bucket keeps list elements that the file lacks"
		if filter, others := f.pruneFor(stale, leftovers); len(others) == 0 {
			text += "; delete them with --prune " + cli.Words(filter)
		}
		f.Client.warn(text + ": " + cli.List(stale.Keys))
	}
}
