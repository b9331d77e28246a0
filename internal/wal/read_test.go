package wal

import (
	"bytes"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// interruptedFile calls afterRead between the end of each read and its return.
type interruptedFile struct {
	vfs.File
	afterRead func()
}

func (f *interruptedFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	f.afterRead()
	return n, err
}

// One call of Entries can need a batch that is written and evicted while the call runs. Its read-ahead must not have
// buffered those sectors while they were still zeros.
func TestReadOfBatchWrittenDuringTheRead(t *testing.T) {
	const size = 2 * sectorSize
	for interrupted := 1; interrupted <= 2; interrupted++ {
		l := testLog(t, vfs.NewMem(), func(o *Options) { o.CacheBytes = 1 })
		put(t, l, Update{Group: 1, Entries: entries(1, 1, 3, 1, size)})
		l.Submit([]Update{{Group: 1, Entries: entries(1, 3, 5, 1, size)}}, nil)

		reads := 0
		l.w.active.f = &interruptedFile{l.w.active.f, func() {
			if reads++; reads == interrupted {
				put(t, l, Update{Group: 2, Entries: entries(2, 1, 2, 1, size)})
				put(t, l, Update{Group: 2, Entries: entries(2, 2, 3, 1, size)}) // Evicts the entries of group 1.
			}
		}}
		got, err := l.Entries(nil, 1, 1, 5, 1<<20)
		if err != nil || len(got) != 4 || reads < interrupted {
			t.Fatalf("write during read %d of %d: %d entries, %v", interrupted, reads, len(got), err)
		}
		for _, e := range got {
			if !bytes.Equal(e.Data, payload(1, e.Index, 1, size)) {
				t.Errorf("entry %d differs", e.Index)
			}
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
