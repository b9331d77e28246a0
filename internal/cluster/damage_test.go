package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestReplicaIsQuarantinedTwice(t *testing.T) {
	dir := t.TempDir()
	st := &stores{host: &host.Host{Options: host.Options{FS: vfs.Default, Dir: dir}}}
	l := &local{kind: storeFile, name: "g1-r2"}
	for _, path := range []string{host.DamagedDir + "/g1-r2/first", host.StreamsDir + "/g1-r2/second"} {
		if err := os.MkdirAll(filepath.Join(dir, path), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := st.keepAside(l); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"g1-r2/first", "g1-r2-2/second"} {
		if _, err := os.Stat(filepath.Join(dir, host.DamagedDir, path)); err != nil {
			t.Error(err)
		}
	}
}
