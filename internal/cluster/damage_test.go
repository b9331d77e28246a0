package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestReplicaIsQuarantinedTwice(t *testing.T) {
	dir := t.TempDir()
	st := &stores{host: &host{opts: hostOptions{FS: vfs.Default, Dir: dir}}}
	l := &local{kind: storeFile, name: "g1-r2"}
	for _, path := range []string{damagedDir + "/g1-r2/first", streamsDir + "/g1-r2/second"} {
		if err := os.MkdirAll(filepath.Join(dir, path), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := st.keepAside(l); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"g1-r2/first", "g1-r2-2/second"} {
		if _, err := os.Stat(filepath.Join(dir, damagedDir, path)); err != nil {
			t.Error(err)
		}
	}
}
