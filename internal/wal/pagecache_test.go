package wal

import (
	"bytes"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/sim/simfs"
)

// droppingFile records the ranges that are dropped from the page cache.
type droppingFile struct {
	vfs.File
	dropped [][2]int64
}

func (f *droppingFile) DropCache(offset, length int64) {
	f.dropped = append(f.dropped, [2]int64{offset, offset + length})
}

func TestOnlyLargeBatchesLeaveThePageCache(t *testing.T) {
	l := testLog(t, simfs.New(1, simfs.Strict), func(o *Options) { o.SegmentBytes = 4 << 20 })
	defer l.Close()
	f := &droppingFile{File: l.w.active.f}
	l.w.active.f = f
	write := func(index uint64, size int) (from, to int64) {
		from = int64(l.w.next) * sectorSize
		put(t, l, Update{Group: 1, Entries: []Entry{{Index: index, Term: 1, Data: bytes.Repeat([]byte{1}, size)}}})
		return from, int64(l.w.next) * sectorSize
	}
	write(1, 100)
	from, to := write(2, uncachedBatchBytes)
	write(3, uncachedBatchBytes/2)
	if len(f.dropped) != 1 || f.dropped[0] != [2]int64{from, to} {
		t.Errorf("dropped %v, want only the large batch at [%d %d]", f.dropped, from, to)
	}
}
