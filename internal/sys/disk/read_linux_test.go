//go:build amd64 || arm64

package disk

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestReadCachedReturnsTheFileOrNothing(t *testing.T) {
	random, path := rand.New(rand.NewPCG(1, 1)), filepath.Join(t.TempDir(), "file")
	content := make([]byte, 100_000)
	for i := range content {
		content[i] = byte(random.Uint32())
	}
	if err := os.WriteFile(path, content, privateFile); err != nil {
		t.Fatal(err)
	}
	for _, write := range []bool{false, true} {
		f, err := Private.Open(path)
		if write && err == nil {
			_ = f.Close()
			f, err = Private.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		}
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		hits := 0
		for range 1000 {
			p, at := make([]byte, random.IntN(2*cachedReadMax)), random.IntN(len(content)+1000)
			if !f.(interface{ ReadCached([]byte, int64) bool }).ReadCached(p, int64(at)) {
				continue
			}
			hits++
			if len(p) > cachedReadMax || at+len(p) > len(content) || !bytes.Equal(p, content[at:at+len(p)]) {
				t.Fatalf("read %d bytes at %d, which are not the file's", len(p), at)
			}
		}
		if r, ok := f.(*readable); ok && hits == 0 && !r.uncached.Load() {
			t.Error("the file system supports RWF_NOWAIT, but no read succeeded")
		}
	}
}
