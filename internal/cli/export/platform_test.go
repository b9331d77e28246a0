package export

import (
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// The tests of this file run on every system.

// mergeAndRevert takes a directory with the host's file Own through steps. A step is "revert", or the name of a tree's only
// file, whose content is that name. It returns the files after each step.
func mergeAndRevert(t *testing.T, steps ...string) string {
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	f := File{Path: t.TempDir(), Dir: true, InPlace: true, Warn: func(error) {}}
	must(nil, os.WriteFile(filepath.Join(f.Path, "Own"), []byte("host"), 0o600))
	var accepted *Content
	var states []string
	for _, name := range steps {
		if name == "revert" {
			must(f.RestoreFallback())
			accepted = nil
		} else {
			c := &Content{Tree: archive.Tree{path.Dir(name): {Kind: archive.Directory}, name: {Kind: archive.Executable, Data: []byte(name)}}}
			delete(c.Tree, ".")
			must(nil, f.EndTrial())
			must(f.SaveFallback(c, accepted, 1))
			must(f.Replace(c))
			if changed, err := f.Replace(c); changed || err != nil {
				t.Errorf("a second export of %s returns %t, %v", name, changed, err)
			}
			accepted = c
		}
		tree, err := archive.Load(f.Path)
		must(tree, err)
		var files []string
		for _, name := range tree.Names() {
			if e := tree[name]; e.Kind != archive.Directory {
				files = append(files, name+"="+string(e.Data))
			}
		}
		states = append(states, strings.Join(files, " "))
	}
	if copies, _ := filepath.Glob(filepath.Join(f.Path, innerState, "*-*")); len(copies) != 1 {
		t.Errorf("want only a copy of the host's file: %q", copies)
	}
	return strings.Join(states, ", ")
}

func TestChangeInPlaceAndRevert(t *testing.T) {
	if got, want := mergeAndRevert(t, "d/a", "Own", "revert"), "Own=host d/a=d/a, Own=Own, Own=host d/a=d/a"; got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}

// On Linux, set TMPDIR to a file system such as exFAT for the second expectation.
func TestRenameThatChangesOnlyLetterCase(t *testing.T) {
	want := "Own=host own=own, Own=host, Own=Own, d/a=d/a, d/A=d/A, D/A=D/A, D/a=D/a, D/A=D/A, b=b"
	if dir := t.TempDir(); os.Mkdir(filepath.Join(dir, "a"), 0o700) == nil && os.Mkdir(filepath.Join(dir, "A"), 0o700) != nil {
		want = "own=own, Own=host, Own=Own, d/a=d/a, d/A=d/A, d/A=D/A, d/a=D/a, d/A=D/A, b=b"
	}
	if got := mergeAndRevert(t, "own", "revert", "Own", "d/a", "d/A", "D/A", "D/a", "revert", "b"); got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}
