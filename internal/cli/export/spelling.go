package export

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// spellings maps sorted names to those under which the directory lists them. They differ only on a file system that
// ignores letter case or Unicode normalization, as those of macOS and Windows do.
func (s survey) spellings(names []string) map[string]string {
	fold := func(name string) string { return strings.ToUpper(norm.NFC.String(name)) }
	listed := map[string]string{}
	for name := range s.found { // order: names collide only where the file system tells them apart
		listed[fold(name)] = name
	}
	spelled := map[string]string{}
	for _, name := range names {
		dir := cmp.Or(spelled[path.Dir(name)], path.Dir(name))
		at := path.Join(dir, path.Base(name))
		if twin := listed[fold(at)]; s.found[at] == nil && twin != "" && path.Dir(twin) == dir {
			if _, err := s.root.Lstat(at); err == nil { // It exists, although it is not listed.
				at = twin
			}
		}
		spelled[name] = at
	}
	return spelled
}

// respell returns a layout in the directory's spelling, so that a plan does not take one file for two.
//
// A file whose letter case changes gets its new name, because a service's pattern may depend on it. Its old name is in
// recased, and must be deleted first, because some file systems ignore such a rename. Directories and the files of
// inner exports keep their names.
func (s survey) respell(l layout, ceded map[string]string) (target layout, recased map[string]bool) {
	target, recased = layout{Entries: map[string]entry{}, Reverts: l.Reverts}, map[string]bool{}
	names := slices.Sorted(maps.Keys(l.Entries))
	spelled := s.spellings(names)
	for _, name := range names {
		at, e := spelled[name], l.Entries[name]
		was, is := path.Base(at), path.Base(name)
		isFile := e.Kind == archive.File || e.Kind == archive.Executable
		if was != is && strings.EqualFold(was, is) && isFile && s.found[at].Mode().IsRegular() && ceded[at] == "" && !has(names, at) {
			uid, gid := ownerOf(s.found[at])
			e.Access = cmp.Or(e.Access, &access{withExecutable(s.found[at].Mode(), e.Kind == archive.Executable), uid, gid})
			recased[at] = true
			at = path.Join(path.Dir(at), is)
		}
		target.Entries[at] = e
		if has(l.Names, name) {
			target.Names = append(target.Names, at)
		}
	}
	slices.Sort(target.Names)
	return target, recased
}
