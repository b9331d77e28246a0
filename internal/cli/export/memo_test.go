//go:build linux

package export

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"
)

func (s *site) installs(text string) {
	s.t.Helper()
	_, err := s.Replace(&Content{Data: []byte(text)})
	s.must(err)
}

func TestMain(m *testing.M) {
	home, err := os.MkdirTemp("", "state")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(home)
	os.Unsetenv("STATE_DIRECTORY")
	os.Setenv("XDG_STATE_HOME", home)
	m.Run()
}

// Prometheus with rules/* fails on any directory there, even a hidden one.
func TestWatchedFileGetsNoStateBesideIt(t *testing.T) {
	dir := newInPlaceSite(t, "a=")
	s := dir.inner("a", File{KeepCopies: true, Memo: new(Memo)})
	s.installs("v1")
	setMark(s.Path, sumMark, "") // as without extended attributes
	s.installs("v2")
	if readMark(s.Path, sumMark) != "" {
		s.Memo = new(Memo) // a restart
	}
	s.installs("v3")
	dir.add("a=hotfix")
	s.installs("v3")
	s.installs("v4")
	s.hasCopies("edited=hotfix")
	if names, _ := filepath.Glob(dir.at("*")); len(names) != 1 {
		t.Fatalf("the directory has %q", names)
	}
}

func TestCopiesGoBesideTheFileWithoutAnotherPlace(t *testing.T) {
	dir := t.TempDir()
	s := &site{t, File{Path: filepath.Join(dir, "a"), KeepCopies: true, Memo: new(Memo), Warn: func(error) {}}}
	t.Setenv("XDG_STATE_HOME", s.Path) // It is no directory.
	s.must(os.WriteFile(s.Path, []byte("host"), 0o600))
	s.installs("v1")
	if names, _ := filepath.Glob(filepath.Join(dir, ".a.cleat", "original-*")); len(names) != 1 {
		t.Errorf("the copies are %q", names)
	}
}

func TestContentOfASingleExportNeedsNoCopy(t *testing.T) {
	dir := newInPlaceSite(t, "a=")
	dir.inner("a", File{KeepInode: true}).installs("single")
	watch := dir.inner("a", File{KeepCopies: true, Memo: new(Memo)})
	setMark(dir.Path, sumMark, "probe")
	watch.installs("v1")
	if readMark(dir.Path, sumMark) == "" { // The file system has no extended attributes.
		watch.hasCopies("original=single")
	} else {
		watch.hasCopies("")
	}

	tree := dir.inner("tree", File{Dir: true})
	_, err := tree.Replace(&Content{Tree: treeOf("single", "a")})
	dir.must(err)
	tree.KeepCopies = true
	_, err = tree.Replace(&Content{Tree: treeOf("v1", "a")})
	dir.must(err)
	tree.hasCopies("")
}

func TestCopyOfALargeFileIsStreamed(t *testing.T) {
	const size = 32 << 20
	s := &site{t, File{Path: filepath.Join(t.TempDir(), "a"), KeepCopies: true, Memo: new(Memo), Warn: func(error) {}}}
	s.must(os.WriteFile(s.Path, nil, 0o600))
	s.must(os.Truncate(s.Path, size))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	s.installs("v1")
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; allocated > size/4 {
		t.Errorf("the export allocated %d bytes", allocated)
	}
	s.must(s.withCopies(func(st state) error {
		all, err := st.copies()
		if len(all) != 1 || all[0].Size() != size {
			t.Errorf("the copies are %v", all)
		}
		return err
	}))
}
