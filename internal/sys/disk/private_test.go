//go:build unix

package disk

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// open lists what others than the owner may do something with.
func open(t *testing.T, dir string) (paths []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err == nil && path != dir && info.Mode().Perm()&others != 0 {
			paths = append(paths, path+" "+info.Mode().String())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

func TestNewFilesArePrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	if err := Private.MkdirAll(at("a/b"), 0o777); err != nil {
		t.Fatal(err)
	}
	made := func(f interface{ Close() error }, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
	made(Private.Create(at("created"), vfs.WriteCategoryUnspecified))
	made(Private.Create(at("created"), vfs.WriteCategoryUnspecified)) // Again: another file.
	made(Private.OpenReadWrite(at("a/b/opened"), vfs.WriteCategoryUnspecified))
	made(Private.OpenReadWrite(at("a/b/opened"), vfs.WriteCategoryUnspecified))
	made(Private.Lock(at("lock")))
	if got := open(t, dir); got != nil {
		t.Errorf("open to others: %v", got)
	}
	if _, err := Private.Create(at("nowhere/x"), vfs.WriteCategoryUnspecified); err == nil {
		t.Error("a file was made in a directory that is not there")
	}
}

// What an earlier release made is open to others, as deep as it may lie; what somebody else put there is his.
func TestMakePrivate(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o022))
	dir := t.TempDir()
	for _, name := range []string{"streams/a/block", "meta/m/MANIFEST", "nats.conf"} {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		if err := MakePrivate(dir, func(name string) bool { return name != "nats.conf" }); err != nil {
			t.Fatal(err)
		}
		if got := open(t, dir); len(got) != 1 || got[0] != filepath.Join(dir, "nats.conf")+" -rw-r--r--" {
			t.Errorf("open to others: %v", got)
		}
	}
}
