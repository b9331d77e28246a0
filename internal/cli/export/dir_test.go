//go:build linux

package export

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/test/effort"
)

// site is a parent directory with the destination "rules".
type site struct {
	t *testing.T
	File
}

func newSite(t *testing.T) *site {
	t.Parallel()
	return &site{t, File{Path: filepath.Join(t.TempDir(), "rules"), Warn: func(error) {}}}
}

func treeOf(text string, names ...string) archive.Tree {
	tree := archive.Tree{}
	for _, name := range names {
		tree[name] = archive.Entry{Kind: archive.File, Data: []byte(text)}
	}
	return tree
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) deliver(tree archive.Tree, wantChanged bool) {
	s.t.Helper()
	changed, err := s.Replace(&Content{Tree: tree})
	s.must(err)
	if changed != wantChanged {
		s.t.Errorf("changed is %t", changed)
	}
	s.expect(tree)
}

// expect checks the live tree, and that nothing has accumulated beside it.
func (s *site) expect(tree archive.Tree) {
	s.t.Helper()
	got, err := archive.Load(s.Path)
	s.must(err)
	if !maps.EqualFunc(got, tree, archive.Entry.Equal) {
		s.t.Errorf("the directory has %v, want %v", got, tree)
	}
	beside, err := filepath.Glob(filepath.Join(filepath.Dir(s.Path), ".*"))
	s.must(err)
	if len(beside) > 1 {
		s.t.Errorf("beside the directory are %q", beside)
	}
}

func (s *site) refuses(tree archive.Tree, want error) {
	s.t.Helper()
	if _, err := s.Replace(&Content{Tree: tree}); !errors.Is(err, want) {
		s.t.Errorf("got %v, want %v", err, want)
	}
}

func randomTree(random *rand.Rand) archive.Tree {
	tree := archive.Tree{}
	for _, name := range []string{"a", "a/b", "a/b/c", "имя"} {
		kinds := []archive.Kind{"", archive.File, archive.Executable, archive.Directory, archive.Directory}
		e, parent := archive.Entry{Kind: kinds[random.IntN(len(kinds))]}, filepath.Dir(name)
		if e.Kind != archive.Directory {
			e.Data = fmt.Append(nil, random.IntN(2))
		}
		if e.Kind != "" && (parent == "." || tree[parent].Kind == archive.Directory) {
			tree[name] = e
		}
	}
	return tree
}

func TestDirectoryFollowsAnySequenceOfTrees(t *testing.T) {
	s, random := newSite(t), rand.New(rand.NewPCG(1, 2))
	var last archive.Tree
	for range effort.Pick(8, 100) {
		tree := randomTree(random)
		s.deliver(tree, last == nil || !maps.EqualFunc(last, tree, archive.Entry.Equal))
		s.deliver(tree, false)
		last = tree
	}
}

func TestDirectoryKeepsForeignFiles(t *testing.T) {
	s := newSite(t)
	s.must(os.Mkdir(s.Path, 0o755))
	own := filepath.Join(s.Path, "a")
	s.must(os.WriteFile(own, []byte("mine"), 0o600))
	s.refuses(treeOf("1", "a"), errForeign)
	if beside, _ := os.ReadDir(filepath.Dir(s.Path)); len(beside) != 1 {
		t.Errorf("a refusal has left %v", beside)
	}
	s.must(os.Remove(own))
	s.deliver(treeOf("1", "a", "b"), true)
	s.deliver(treeOf("1", "b"), true)

	s.must(os.WriteFile(own, []byte("1"), 0o600)) // The name was the export's once.
	s.refuses(treeOf("1", "b"), errForeign)
	s.must(os.Remove(own))
	s.Check = func(string) error { return os.WriteFile(own, []byte("1"), 0o600) }
	s.refuses(treeOf("2", "b"), errForeign)
	s.expect(treeOf("1", "a", "b"))
}

func TestDirectoryIsCheckedAndRepaired(t *testing.T) {
	s, good := newSite(t), treeOf("good", "a", "b")
	bad := errors.New("bad")
	s.Check = func(candidate string) error {
		if data, _ := os.ReadFile(filepath.Join(candidate, "a")); string(data) != "good" {
			return bad
		}
		return os.Mkdir(filepath.Join(candidate, "__pycache__"), 0o700)
	}
	s.deliver(good, true)
	s.refuses(treeOf("bad", "a"), bad)
	s.expect(good)
	s.must(os.WriteFile(filepath.Join(s.Path, "b"), []byte("edited"), 0o600))
	s.deliver(good, true)
	s.must(os.Remove(filepath.Join(s.Path, "b")))
	s.deliver(good, true)

	// A crash has left the other tree.
	s.must(os.MkdirAll(filepath.Join(filepath.Dir(s.Path), ".rules.cleat-new", "half"), 0o700))
	s.deliver(good, false)
}

func TestEntriesGetTheAccessOfTheirDirectory(t *testing.T) {
	s := newSite(t)
	tree := archive.Tree{"d": {Kind: archive.Directory}, "d/f": {Kind: archive.File}, "x": {Kind: archive.Executable}}
	expect := func(want ...fs.FileMode) {
		t.Helper()
		s.deliver(tree, true)
		s.deliver(tree, false)
		for i, name := range []string{".", "d", "d/f", "x"} {
			info, err := os.Stat(filepath.Join(s.Path, name))
			s.must(err)
			if info.Mode().Perm() != want[i] {
				t.Errorf("%s has mode %s, want %s", name, info.Mode(), want[i])
			}
		}
	}
	expect(0o700, 0o700, 0o600, 0o700)
	s.must(os.Chmod(s.Path, 0o750))
	expect(0o750, 0o750, 0o640, 0o750)
	if os.Getuid() == 0 {
		s.must(os.Chown(s.Path, 12, 34))
		expect(0o750, 0o750, 0o640, 0o750)
	}
}

func TestSymbolicLinkToDirectoryStays(t *testing.T) {
	s := newSite(t)
	target := t.TempDir()
	s.must(os.Symlink(target, s.Path))
	s.deliver(treeOf("1", "a"), true)
	s.deliver(treeOf("2", "b"), true)
	if _, err := os.Stat(filepath.Join(target, "b")); err != nil {
		t.Error(err)
	}
}

func TestConcurrentExportsLeaveAWholeTree(t *testing.T) {
	s := newSite(t)
	trees := []archive.Tree{treeOf("1", "a", "b"), treeOf("2", "b", "c"), treeOf("3", "d")}
	s.deliver(trees[0], true)
	var exports sync.WaitGroup
	for _, tree := range slices.Repeat(trees, 2) {
		exports.Go(func() {
			if _, err := s.Replace(&Content{Tree: tree}); err != nil {
				t.Error(err)
			}
		})
	}
	exports.Wait()
	if !slices.ContainsFunc(trees, func(tree archive.Tree) bool { return holds(s.Path, tree) }) {
		t.Error("the directory is a mixture")
	}
}

func TestReasonHasNoValues(t *testing.T) {
	const secret = "hunter2"
	template, err := ParseTemplate("t", []byte(`{{key (key "a")}}`))
	if err != nil {
		t.Fatal(err)
	}
	escaping, err := treeOf("", "../"+secret).Pack()
	if err != nil {
		t.Fatal(err)
	}
	for value, r := range map[string]Renderer{secret: {Filter: ">", Template: template}, string(escaping): {Filter: "a", Format: Raw, Dir: true}} {
		_, err := r.Render(map[string][]byte{"a": []byte(value)})
		if err == nil || !strings.Contains(err.Error(), secret) {
			t.Fatalf("the error is %v", err)
		}
		if reason := Reason(err); reason == "" || strings.Contains(reason, secret) {
			t.Errorf("the reason is %q", reason)
		}
	}
	if reason := Reason(fmt.Errorf("keeping the file: %w", errIncomplete)); reason != "" {
		t.Errorf("a running import is the failure %q", reason)
	}
}
