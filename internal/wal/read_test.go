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
			reads++
			if reads == interrupted {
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

// countedFile counts the reads of a file.
type countedFile struct {
	vfs.File
	reads, bytes int
}

func (f *countedFile) ReadAt(p []byte, offset int64) (int, error) {
	f.reads, f.bytes = f.reads+1, f.bytes+len(p)
	return f.File.ReadAt(p, offset)
}

func TestReadAheadOnlyForNearbyEntries(t *testing.T) {
	const sparse, every = 4, 24
	l := testLog(t, vfs.NewMem(), func(o *Options) { o.CacheBytes, o.SegmentBytes = 1, 16<<20 })
	defer l.Close()
	for i := range uint64(sparse * every) {
		if i%every == 0 {
			put(t, l, Update{Group: 1, Entries: entries(1, i/every+1, i/every+2, 1, 10)})
		}
		put(t, l, Update{Group: 2, Entries: entries(2, i+1, i+2, 1, 10)})
	}
	f := &countedFile{File: l.w.active.f}
	l.w.active.f = f
	if got, err := l.Entries(nil, 1, 1, sparse+1, 1<<20); err != nil || len(got) != sparse || f.bytes != sparse*sectorSize {
		t.Errorf("%d scattered entries took %d bytes: %v", len(got), f.bytes, err)
	}
	f.reads = 0
	if got, err := l.Entries(nil, 2, 1, sparse*every+1, 1<<20); err != nil || f.reads > 8 {
		t.Errorf("%d adjacent entries took %d reads: %v", len(got), f.reads, err)
	}
}
