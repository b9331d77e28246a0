package lsm_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
)

// Only a store that is reported as corrupt is rebuilt from other replicas.
func TestDamagedOptionsFileIsCorruption(t *testing.T) {
	for _, name := range []string{"pebble.concatenate", "leveldb.BytewiseComparator"} {
		dir := t.TempDir()
		s, err := lsm.OpenStore(vfs.Default, dir)
		if err == nil {
			err = s.Close()
		}
		files, _ := filepath.Glob(filepath.Join(dir, "OPTIONS-*"))
		if err != nil || len(files) != 1 {
			t.Fatal(files, err)
		}
		text, err := os.ReadFile(files[0])
		if err == nil {
			err = os.WriteFile(files[0], bytes.Replace(text, []byte("="+name+"\n"), []byte("=X"+name[1:]+"\n"), 1), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		_, err = lsm.OpenStore(vfs.Default, dir)
		if _, ok := errors.AsType[*storage.CorruptError](err); !ok {
			t.Errorf("with %s damaged: %v", name, err)
		}
	}
}
