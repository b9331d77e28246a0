package disk

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func contentsOf(t *testing.T, fsys vfs.FS, root string) map[string]string {
	all := map[string]string{}
	var walk func(string)
	walk = func(path string) {
		if info, _ := fsys.Stat(root + path); info.IsDir() {
			all[path] = "directory"
			names, _ := fsys.List(root + path)
			for _, name := range names {
				walk(path + "/" + name)
			}
			return
		}
		f, err := fsys.Open(root + path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		b, err := io.ReadAll(f)
		if err != nil {
			t.Fatal(err)
		}
		all[path] = string(b)
	}
	walk("")
	return all
}

// randomChange applies the operation that the seed selects.
func randomChange(fsys vfs.FS, root string, seed uint64) error {
	r := rand.New(rand.NewPCG(seed, 0))
	dir := func() string { return filepath.Join(root, fmt.Sprint("d", r.IntN(3))) }
	file := func() string { return filepath.Join(dir(), fmt.Sprint("f", r.IntN(3))) }
	write := func(f vfs.File, err error) error {
		if err != nil {
			return err
		}
		b := make([]byte, 1+r.IntN(2*pageBytes))
		rand.NewChaCha8([32]byte{byte(seed)}).Read(b)
		_, err = f.WriteAt(b, r.Int64N(3*pageBytes))
		return errors.Join(err, f.Close())
	}
	switch r.IntN(12) {
	case 0, 1:
		return fsys.MkdirAll(dir(), 0o700)
	case 2:
		return fsys.Remove(file())
	case 3:
		return fsys.Remove(dir())
	case 4:
		return fsys.Rename(file(), file())
	case 5:
		to := dir()
		return errors.Join(fsys.RemoveAll(to), fsys.Rename(dir(), to))
	case 6:
		return write(fsys.Create(file(), vfs.WriteCategoryUnspecified))
	}
	return write(fsys.OpenReadWrite(file(), vfs.WriteCategoryUnspecified))
}

func TestOverlayBehavesLikeTheDiskAndLeavesItUnchanged(t *testing.T) {
	for run := range uint64(20) {
		model, base := t.TempDir(), t.TempDir()
		for step := range uint64(50) {
			randomChange(Private, model, run*100+step)
			randomChange(Private, base, run*100+step)
		}
		before, view := contentsOf(t, Private, base), Overlay(Private)
		for step := uint64(50); step < 80; step++ {
			want, got := randomChange(Private, model, run*100+step), randomChange(view, base, run*100+step)
			if (want == nil) != (got == nil) {
				t.Fatalf("run %d, step %d: %v, want %v", run, step, got, want)
			}
		}
		if !maps.Equal(contentsOf(t, view, base), contentsOf(t, Private, model)) {
			t.Fatalf("run %d: the overlay differs from the disk", run)
		}
		if !maps.Equal(contentsOf(t, Private, base), before) {
			t.Fatalf("run %d: the base was changed", run)
		}
	}
}
