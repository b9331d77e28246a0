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

// Prometheus with rules/* fails on any directory there, even a hidden one.
func TestFileGetsNoStateBeforeItsFirstCopy(t *testing.T) {
	dir := newInPlaceSite(t, "a=")
	s := dir.inner("a", File{KeepCopies: true, Memo: new(Memo)})
	s.installs("v1")
	setMark(s.Path, sumMark, "") // as without extended attributes
	s.installs("v2")
	if readMark(s.Path, sumMark) != "" {
		s.Memo = new(Memo) // a restart
	}
	s.installs("v3")
	if names, _ := filepath.Glob(dir.at("*")); len(names) != 1 {
		t.Fatalf("the directory has %q", names)
	}
	dir.add("a=hotfix")
	s.installs("v3")
	s.installs("v4")
	s.hasCopies("edited=hotfix")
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
	s.must(s.withState(openState, func(st state) error {
		all, err := st.copies()
		if len(all) != 1 || all[0].Size() != size {
			t.Errorf("the copies are %v", all)
		}
		return err
	}))
}
