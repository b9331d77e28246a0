package lsm

import (
	"bufio"
	"errors"
	iofs "io/fs"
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
// failed write or sync, every later one fails too.
type bufferedFile struct {
	vfs.File
	w   *bufio.Writer // nil once closed
	err error         // why it was closed
}

// Write implements vfs.File.
func (f *bufferedFile) Write(b []byte) (int, error) {
	if f.w == nil {
		return 0, f.err
	}
	return f.w.Write(b)
}

// Sync implements vfs.File.
func (f *bufferedFile) Sync() error { return f.flushAnd(f.File.Sync) }

// SyncData implements vfs.File.
func (f *bufferedFile) SyncData() error { return f.flushAnd(f.File.SyncData) }

// SyncTo implements vfs.File.
func (f *bufferedFile) SyncTo(length int64) (full bool, err error) {
	err = f.flushAnd(func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}

// flushAnd flushes the buffer, calls syncFile, and closes the file if either fails. Pebble deletes such a table without
// closing it, so it would keep its disk space until a garbage collection closes the descriptor.
func (f *bufferedFile) flushAnd(syncFile func() error) error {
	if f.w == nil {
		return f.err
	}
	err := f.w.Flush()
	if err == nil {
		err = syncFile()
	}
	if err != nil {
		_ = f.Close() // The first error is the cause.
		f.err = err
	}
	return err
}

// Close implements vfs.File.
func (f *bufferedFile) Close() error {
	w := f.w
	if w == nil {
		return f.err
	}
	f.w, f.err = nil, iofs.ErrClosed
	err := w.Flush()
	w.Reset(nil)
	tableBuffers.Put(w)
	return errors.Join(err, f.File.Close())
}
