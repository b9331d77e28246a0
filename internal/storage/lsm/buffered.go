package lsm

import (
	"bufio"
	"errors"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const tableBufferBytes = 256 << 10

var tableBuffers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, tableBufferBytes) }}

// bufferedFS buffers the writes to new tables. Pebble would otherwise make a system call for every block.
type bufferedFS struct{ vfs.FS }

// Create implements vfs.FS.
func (fs bufferedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	w := tableBuffers.Get().(*bufio.Writer)
	w.Reset(f)
	return &bufferedFile{File: f, w: w}, nil
}

// Unwrap implements vfs.FS.
func (fs bufferedFS) Unwrap() vfs.FS { return fs.FS }

// bufferedFile is a table that is being written. Pebble only appends to it, and syncs it before it uses it. After a
// failed write, every later write and sync fails too.
type bufferedFile struct {
	vfs.File
	w *bufio.Writer // nil once closed
}

// Write implements vfs.File.
func (f *bufferedFile) Write(b []byte) (int, error) { return f.w.Write(b) }

// Sync implements vfs.File.
func (f *bufferedFile) Sync() error {
	if err := f.w.Flush(); err != nil {
		return err
	}
	return f.File.Sync()
}

// SyncData implements vfs.File.
func (f *bufferedFile) SyncData() error {
	if err := f.w.Flush(); err != nil {
		return err
	}
	return f.File.SyncData()
}

// SyncTo implements vfs.File.
func (f *bufferedFile) SyncTo(length int64) (full bool, err error) {
	if err := f.w.Flush(); err != nil {
		return false, err
	}
	return f.File.SyncTo(length)
}

// Close implements vfs.File.
func (f *bufferedFile) Close() (err error) {
	if w := f.w; w != nil {
		err, f.w = w.Flush(), nil
		w.Reset(nil)
		tableBuffers.Put(w)
	}
	return errors.Join(err, f.File.Close())
}
