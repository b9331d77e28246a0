// Package kvdiff compares values, files and sets of keys, for kv diff and for the previews of changes.
package kvdiff

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"strings"
	"unicode/utf8"

	"github.com/rogpeppe/go-internal/diff"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/sys/escape"
)

// Side is one side of a comparison.
type Side struct {
	Name   string
	Value  []byte
	Exists bool
}

func (s Side) label() string {
	if !s.Exists {
		return "/dev/null" // The name that diff tools use for a missing file.
	}
	return escape.Line(s.Name)
}

func (s Side) size() string {
	if !s.Exists {
		return "none"
	}
	return cli.Plural(len(s.Value), "byte")
}

// Equal reports whether two sides have the same value, or none.
func (s Side) Equal(other Side) bool {
	return s.Exists == other.Exists && bytes.Equal(s.Value, other.Value)
}

// Tree returns the directory in the value. A side without a value is an empty one.
func (s Side) Tree() (archive.Tree, error) {
	if !s.Exists {
		return archive.Tree{}, nil
	}
	return archive.Unpack(s.Value)
}

// Write writes the difference of two values as diff -u does, and file by file if they are archives. w must escape
// control characters, as a cli.Printer does.
func Write(w io.Writer, a, b Side) {
	if files := changedFiles(a, b); len(files) > 0 {
		WriteFiles(w, a.Name, b.Name, files)
	} else {
		writeLines(w, a, b, "")
	}
}

// FileChange is an entry that differs between two trees. The Kind of a missing side is "".
type FileChange struct {
	Name          string
	Before, After archive.Entry
}

// Trees returns the entries that differ, sorted by name.
func Trees(before, after archive.Tree) (changes []FileChange) {
	all := archive.Tree{}
	maps.Copy(all, before)
	maps.Copy(all, after)
	for _, name := range all.Names() {
		if !before[name].Equal(after[name]) {
			changes = append(changes, FileChange{name, before[name], after[name]})
		}
	}
	return changes
}

// changedFiles returns nil unless both sides are archives.
func changedFiles(a, b Side) []FileChange {
	before, err := a.Tree()
	if err != nil {
		return nil
	}
	after, err := b.Tree()
	if err != nil {
		return nil
	}
	return Trees(before, after)
}

func (c FileChange) sides(aDir, bDir string) (a, b Side) {
	side := func(dir string, e archive.Entry) Side {
		return Side{strings.TrimSuffix(dir, "/") + "/" + c.Name, e.Data, e.Kind != ""}
	}
	return side(aDir, c.Before), side(bDir, c.After)
}

// summary describes what changed lines cannot show, or returns "".
func (c FileChange) summary() string {
	switch was, is := c.Before.Kind, c.After.Kind; {
	case was == is:
		return ""
	case was == "":
		return "new " + string(is)
	case is == "":
		return "deleted " + string(was)
	default:
		return fmt.Sprintf("%s becomes %s", was, is)
	}
}

// WriteFiles is Write for the changes between two directories.
func WriteFiles(w io.Writer, aDir, bDir string, changes []FileChange) {
	for _, c := range changes {
		a, b := c.sides(aDir, bDir)
		writeLines(w, a, b, c.summary())
	}
}

func writeLines(w io.Writer, a, b Side, summary string) {
	fmt.Fprintf(w, "diff %s %s\n", a.label(), b.label())
	if summary != "" {
		fmt.Fprintln(w, summary)
	}
	if summary == "" || !bytes.Equal(a.Value, b.Value) {
		fmt.Fprintf(w, "--- %s\n+++ %s\n%s\n", a.label(), b.label(), strings.Join(hunks(a, b), "\n"))
	}
}

// hunks returns a unified diff without its header. It returns one line with the sizes if the values are binary, or
// differ only by being empty or by a final line break.
func hunks(a, b Side) []string {
	terminated := func(text []byte) []byte {
		if len(text) > 0 && !bytes.HasSuffix(text, []byte("\n")) {
			return append(bytes.Clone(text), '\n')
		}
		return text
	}
	if utf8.Valid(a.Value) && utf8.Valid(b.Value) {
		if d := diff.Diff("a", terminated(a.Value), "b", terminated(b.Value)); d != nil {
			const headerLines = 3
			return strings.Split(strings.TrimSuffix(string(d), "\n"), "\n")[headerLines:]
		}
	}
	return []string{fmt.Sprintf("Values differ: %s, %s", a.size(), b.size())}
}
