package kvdiff

import (
	"bytes"
	"context"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/cli/export"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/subject"
)

// Keys returns the sorted keys that only one side has, or whose values differ.
func Keys(before, after keyfile.Keys) []string {
	all := maps.Clone(before)
	maps.Copy(all, after)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(key string) bool {
		x, was := before[key]
		y, is := after[key]
		return was && is && bytes.Equal(x, y)
	})
}

// KeyFile compares the keys of a bucket with a file of keys.
type KeyFile struct {
	Search  kvclient.ShapeSearch // of the bucket
	Filter  string
	Options keyfile.Options // with which the file was read
}

// Sides returns the two sets of keys to compare. stored are the bucket's keys that match the filter.
func (k KeyFile) Sides(ctx context.Context, stored keyfile.Keys, f *keyfile.File) (before, after keyfile.Keys, err error) {
	before, after, prefix := maps.Clone(stored), maps.Clone(f.Keys), k.Options.Prefix
	maps.DeleteFunc(after, func(key string, _ []byte) bool { return !subject.Match(k.Filter, key) })
	if !k.Options.Nested || after[keyfile.Join(prefix, keyfile.ShapeKey)] == nil {
		return before, after, nil
	}
	k.Search.Insist = true
	outer, err := k.Search.Enclosing(ctx, prefix, before)
	if err != nil {
		return nil, nil, err
	}
	if outer != nil {
		before[outer.Key()] = outer.Value()
	}
	r := &export.Renderer{Filter: k.Filter, Prefix: prefix, Format: f.Format, Nested: true}
	before, after = nestedSides(r, before, after, k.Search.Client.Warn)
	return before, after, nil
}

// nestedSides returns a bucket's keys and those of a nested file, without the differences that an export in the file's
// format does not show. For example, TOML moves tables to the end, and JSON has one type for all numbers.
func nestedSides(r *export.Renderer, bucket, file keyfile.Keys, warn func(string)) (before, after keyfile.Keys) {
	exported := func(keys keyfile.Keys) keyfile.Keys {
		c, err := r.Render(keys)
		if err != nil || r.Incomplete(keys) != nil {
			return nil
		}
		f, err := keyfile.Read(c.Data, keyfile.Options{Format: r.Format, Prefix: r.Prefix, Nested: true, Flatten: true})
		if err != nil {
			return nil
		}
		return f.Keys
	}
	a, b, own := exported(bucket), exported(file), keyfile.Join(r.Prefix, keyfile.ShapeKey)
	covering := bucket.Covering(keyfile.Join(r.Prefix, ">"))
	// A shape without any quotes may come from an import of this very file by 0.6, so they do not count as drift.
	if stored := keyfile.SectionOf(covering, bucket[covering], r.Prefix); stored != nil && bytes.Equal(stored, keyfile.WithoutQuotes(stored)) {
		quoted := b[own]
		file = maps.Clone(file)
		file[own] = keyfile.WithoutQuotes(file[own])
		b = exported(file)
		if !bytes.Equal(b[own], quoted) {
			warn("the quotes of placeholders are not compared, because " + covering + " records none; import the file again to keep them")
		}
	}
	if a != nil && maps.EqualFunc(a, b, bytes.Equal) {
		return keyfile.Keys{}, keyfile.Keys{}
	}
	before = maps.Clone(bucket)
	after, err := file.PlaceShape(r.Prefix, bucket.Shapes())
	if err != nil { // An import would give the section a shape of its own.
		after = maps.Clone(file)
		delete(before, covering)
	}
	same := func(key string, _ []byte) bool {
		if keyfile.IsShapeKey(key) {
			key = own
		} else if bucket[key] == nil || file[key] == nil {
			return false
		}
		return a[key] != nil && b[key] != nil && bytes.Equal(a[key], b[key])
	}
	maps.DeleteFunc(before, same)
	maps.DeleteFunc(after, same)
	return before, after
}
