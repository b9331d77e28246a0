package host

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

func volumeWith(t *testing.T, files ...string) *vfs.MemFS {
	fsys := vfs.NewCrashableMem()
	for _, name := range files {
		durable.MakeDir(fsys, filepath.Dir(name))
		if err := durable.Replace(fsys, name, ".tmp", []byte(name)); err != nil {
			t.Fatal(err)
		}
	}
	return fsys
}

func TestHoldsData(t *testing.T) {
	for name, want := range map[string]bool{
		"server.id": false, "lost+found/x": false, newClusterMark: false,
		"wal/x": true, "wal.old/x": true, "streams/x": true, "identity-lost-1/wal/x": true,
	} {
		if got, err := HoldsData(volumeWith(t, "/data/"+name), "/data"); got != want || err != nil {
			t.Errorf("%s: %v, %v", name, got, err)
		}
	}
}

func TestSaveDir(t *testing.T) {
	fsys := volumeWith(t, "/data/server.id", "/data/streams/g1/1", "/data/lost+found/x", "/saved/lost+found/y")
	if err := SaveDir(fsys, "/data", "/saved"); err != nil {
		t.Fatal(err)
	}
	crashed := fsys.CrashClone(vfs.CrashCloneCfg{})
	for _, name := range []string{"server.id", "streams/g1/1"} {
		if text, err := ReadFile(crashed, "/saved/"+name); string(text) != "/data/"+name {
			t.Errorf("%s after a power cut: %q, %v", name, text, err)
		}
	}
	refused := func(dir, to, message string) {
		if err := SaveDir(fsys, dir, to); err == nil || !strings.Contains(err.Error(), message) {
			t.Errorf("%s to %s: want %q, got %v", dir, to, message, err)
		}
	}
	refused("/data", "/saved", "not empty")
	refused("/data", "/data/copy", "inside")
	refused("/data/streams", "/other", "no server's data")
	fsys.Lock("/data/lock")
	refused("/data", "/other", "in use")
}
