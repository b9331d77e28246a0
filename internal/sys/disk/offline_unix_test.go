//go:build unix

package disk

import (
	"os"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Without root, the directory's owner is the user who runs the test.
func TestNewFilesGetTheOwnerOfTheDirectory(t *testing.T) {
	dir, want := t.TempDir(), os.Geteuid()
	if want == 0 && os.Chown(dir, 4321, 4321) == nil {
		want = 4321
	}
	fsys := OwnedLike(dir+"/missing", dir)
	fsys.MkdirAll(dir+"/a/b", 0o755)
	f, err := fsys.Create(dir+"/a/b/file", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	for _, name := range []string{"/a", "/a/b", "/a/b/file"} {
		var st syscall.Stat_t
		if err := syscall.Stat(dir+name, &st); err != nil || int(st.Uid) != want {
			t.Errorf("%s belongs to %d, want %d (%v)", name, st.Uid, want, err)
		}
	}
}
