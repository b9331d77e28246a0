package lsm

import (
	"bytes"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// spaceWaitFS makes the writes to manifests and markers wait while the disk is full, because Pebble cannot continue
// after such an error. It never repeats an fsync.
type spaceWaitFS struct {
	vfs.FS
	running *atomic.Bool // false while the database opens or closes, which must not block
}

// awaitSpace reports whether to retry after an error, and pauses if so.
func (fs spaceWaitFS) awaitSpace(err error) bool {
	if !vfs.IsNoSpaceError(err) || !fs.running.Load() {
		return false
	}
	time.Sleep(retryDelayMax)
	return true
}

// Create implements vfs.FS.
func (fs spaceWaitFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	for {
		switch f, err := fs.FS.Create(name, category); {
		case !vital(fs.PathBase(name)):
			return f, err
		case err == nil:
			return spaceWaitFile{f, fs}, nil
		case !fs.awaitSpace(err):
			return nil, err
		}
	}
}

// Unwrap implements vfs.FS.
func (fs spaceWaitFS) Unwrap() vfs.FS { return fs.FS }

type spaceWaitFile struct {
	vfs.File
	fs spaceWaitFS
}

// Write implements vfs.File.
func (f spaceWaitFile) Write(b []byte) (written int, err error) {
	for {
		n, err := f.File.Write(bytes.Clone(b[written:])) // A vfs.File may modify its argument.
		written += n
		if !f.fs.awaitSpace(err) {
			return written, err
		}
	}
}
