//go:build linux

package export

import (
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/test/effort"
)

// An open directory is what a process has as its working directory.
func TestOpenDirectoriesFollowEveryVersion(t *testing.T) {
	s, random := newSite(t), rand.New(rand.NewPCG(138, 1))
	s.Dir, s.Warn = true, func(err error) { t.Error(err) }
	s.must(os.Mkdir(s.Path, 0o750))
	top, err := os.OpenRoot(s.Path)
	s.must(err)
	defer top.Close()
	var sub *os.Root
	for version := range effort.Pick(5, 40) {
		text := string(rune('a' + version))
		tree := treeOf(text, "always", "sub/always")
		tree["sub"] = archive.Entry{Kind: archive.Directory}
		for _, name := range []string{"x", "sub/y"} { // Each is absent, a file or a directory.
			switch random.IntN(3) {
			case 1:
				maps.Copy(tree, treeOf(text, name))
			case 2:
				tree[name] = archive.Entry{Kind: archive.Directory}
				maps.Copy(tree, treeOf(text, name+"/inner"))
			}
		}
		s.must(os.Chmod(s.Path, []os.FileMode{0o750, 0o755}[version%2]))
		s.deliver(tree, true)
		s.deliver(tree, false)
		if sub == nil {
			sub, err = top.OpenRoot("sub")
			s.must(err)
			defer sub.Close()
		}
		for _, dir := range []*os.Root{top, sub} {
			if got, err := dir.ReadFile("always"); string(got) != text {
				t.Fatalf("version %s: %s has %q, %v", text, dir.Name(), got, err)
			}
		}
	}
}

// A service's user may own the old tree, and change it while it is updated.
func TestUpdateOfTheOldTreeFollowsNoLink(t *testing.T) {
	s := newSite(t)
	tree := treeOf("new", "sub/a")
	tree["sub"] = archive.Entry{Kind: archive.Directory}
	s.deliver(tree, true)
	d, err := s.directory()
	s.must(err)
	outside := filepath.Join(filepath.Dir(s.Path), "outside")
	s.must(os.Mkdir(outside, 0o700))
	s.must(os.Mkdir(d.candidate, 0o700))
	s.must(os.Symlink("../outside", filepath.Join(d.candidate, "sub")))
	err = d.updateOld(tree, nil)
	if entries, _ := os.ReadDir(outside); err == nil || len(entries) > 0 {
		t.Errorf("got %v, and %v outside", err, entries)
	}
}
