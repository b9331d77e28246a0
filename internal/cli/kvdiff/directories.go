package kvdiff

import (
	"crypto/sha256"
	"path"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/sys/escape"
)

// Directories describes the revisions of keys that hold directories. It must see all revisions of a key, oldest first.
// The zero value is ready to use.
type Directories struct {
	// Earlier returns the value that a key had before a revision, or nil if that is unknown. A list that does not start
	// with the oldest revision sets it.
	Earlier func(key string, revision uint64) []byte

	last map[string]archive.Tree // by key; nil if it no longer holds a directory
}

// Describe returns a short list of the files that a revision has changed, or of all its files if no directory is known
// to precede it. Each item is one escaped line. It returns nil if the value is not a directory.
func (d *Directories) Describe(key string, revision uint64, value []byte) []string {
	before, seen := d.last[key]
	after := digests(value)
	if after == nil && !seen { // Ordinary keys cost no memory.
		return nil
	}
	if d.last == nil {
		d.last = map[string]archive.Tree{}
	}
	d.last[key] = after
	if !seen && d.Earlier != nil {
		before = digests(d.Earlier(key, revision))
	}
	switch {
	case after == nil:
		return nil
	case before == nil:
		return contents(after)
	}
	return differences(before, after)
}

// digests returns the directory in a value with a digest in place of each content, or nil if the value is none.
func digests(value []byte) archive.Tree {
	if !archive.Gzipped(value) {
		return nil
	}
	tree, _ := archive.Unpack(value) // It returns nil for any other value.
	for name, e := range tree {      // order: into a map
		sum := sha256.Sum256(e.Data)
		tree[name] = archive.Entry{Kind: e.Kind, Data: sum[:]}
	}
	return tree
}

func contents(tree archive.Tree) []string {
	var names []string
	for _, name := range tree.Names() {
		if tree[name].Kind != archive.Directory {
			names = append(names, escape.Line(name))
		}
	}
	if names == nil {
		return []string{"no files"}
	}
	names[0] = cli.Plural(len(names), "file") + ": " + names[0]
	return cli.FirstLines(names)
}

func differences(before, after archive.Tree) (items []string) {
	changes, parents := Trees(before, after), map[string]bool{}
	for _, c := range changes {
		parents[path.Dir(c.Name)] = true
	}
	for _, c := range changes {
		switch was, is := c.Before.Kind, c.After.Kind; {
		case parents[c.Name] && (was == "" || is == ""): // Its entries are listed.
		case was == "":
			items = append(items, "added "+EntryName(c.Name, is))
		case is == "":
			items = append(items, "removed "+EntryName(c.Name, was))
		case was != is:
			items = append(items, "changed "+escape.Line(c.Name)+" ("+c.summary()+")")
		default:
			items = append(items, "changed "+escape.Line(c.Name))
		}
	}
	if items == nil {
		return []string{"no file changed"}
	}
	return cli.FirstLines(items)
}

// EntryName returns a name as one escaped line, with a final slash for a directory.
func EntryName(name string, kind archive.Kind) string {
	if kind == archive.Directory {
		name += "/"
	}
	return escape.Line(name)
}
