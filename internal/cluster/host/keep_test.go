package host

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/sys/disk"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Saved data is read back exactly, or not at all if its file is damaged.
func TestKeep(t *testing.T) {
	fsys := vfs.NewMem()
	if err := fsys.MkdirAll("data", 0o755); err != nil {
		t.Fatal(err)
	}
	c := &Host{Options: Options{FS: fsys, Dir: "data"}}
	kept := func(want string) {
		t.Helper()
		if b, err := c.Kept("thing"); err != nil || string(b) != want {
			t.Fatalf("kept %q, %v, not %q", b, err, want)
		}
	}
	kept("")
	for _, content := range []string{"one", "", "something else"} {
		if err := c.Keep("thing", []byte(content)); err != nil {
			t.Fatal(err)
		}
		kept(content)
	}
	whole, err := ReadFile(fsys, "data/thing")
	if err != nil {
		t.Fatal(err)
	}
	write := func(b []byte) {
		t.Helper()
		f, err := fsys.Create("data/thing", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(append([]byte(nil), b...)); err != nil { // It may scribble over what it is given.
			t.Fatal(err)
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
	for i := range whole {
		flipped := append([]byte(nil), whole...)
		flipped[i] ^= 4
		write(flipped)
		kept("")
		write(whole[:i])
		kept("")
	}
	write(whole)
	kept("something else")
}

// Data that is saved several times a second must not create a file each time.
func TestKeepOverwritesSmallFileInPlace(t *testing.T) {
	dir := t.TempDir()
	h := &Host{Options: Options{FS: disk.Private, Dir: dir}}
	var before os.FileInfo
	for _, step := range []struct {
		content string
		inPlace bool
	}{{"one", false}, {"two", true}, {"three", true}, {"four", false}, {strings.Repeat("x", keepInPlaceBytes), false}} {
		if err := h.Keep("thing", []byte(step.content)); err != nil {
			t.Fatal(err)
		}
		if b, err := h.Kept("thing"); err != nil || string(b) != step.content {
			t.Fatalf("kept %q, %v, want %q", b, err, step.content)
		}
		after, err := os.Stat(filepath.Join(dir, "thing"))
		if err != nil {
			t.Fatal(err)
		}
		if same := before != nil && os.SameFile(before, after); same != step.inPlace {
			t.Errorf("%.10q was written in place: %v", step.content, same)
		}
		before = after
	}
}

// A power failure can leave anything in the file, because it is never fsynced.
func TestKeepReplacesDamagedEncryptedFile(t *testing.T) {
	dir := t.TempDir()
	fsys, err := disk.Open(disk.Private, dir, disk.Keys{Key: "a key of tests"})
	if err != nil {
		t.Fatal(err)
	}
	h, path := &Host{Options: Options{FS: fsys, Dir: dir}}, filepath.Join(dir, "thing")
	keep := func(content string) {
		t.Helper()
		if err := h.Keep("thing", []byte(content)); err != nil {
			t.Fatal(err)
		}
		if b, err := h.Kept("thing"); err != nil || string(b) != content {
			t.Fatalf("kept %q, %v, want %q", b, err, content)
		}
	}
	keep("one")
	keep("two")
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, damaged := range [][]byte{nil, whole[:10], whole[:len(whole)-1], make([]byte, len(whole)), slices.Concat(whole[:len(whole)-20], make([]byte, 20))} {
		if err := os.WriteFile(path, damaged, 0o600); err != nil {
			t.Fatal(err)
		}
		keep("three")
		keep("three or four")
	}
}
