package disk

import (
	"errors"
	"io/fs"
	"runtime"

	"github.com/cleatkv/cleat/internal/sys/aio"
)

// writable is an operating system file that is open for writing. It can fsync asynchronously, so that a server with one
// CPU keeps running during the fsync.
type writable struct {
	readable
	name string
}

// Preallocate implements vfs.File. Outside Linux it fails, because vfs would report success without reserving space.
func (f *writable) Preallocate(at, length int64) error {
	if runtime.GOOS != "linux" {
		return errors.ErrUnsupported
	}
	return f.File.Preallocate(at, length)
}

// Sync implements vfs.File.
func (f *writable) Sync() error { return f.sync(false, f.File.Sync) }

// SyncData implements vfs.File.
func (f *writable) SyncData() error { return f.sync(true, f.File.SyncData) }

func (f *writable) sync(dataOnly bool, plain func() error) error {
	if runtime.GOMAXPROCS(0) > 1 {
		return plain()
	}
	switch err := syncAsync(f.Fd(), dataOnly); {
	case errors.Is(err, aio.ErrRefused):
		return plain()
	case err != nil:
		return &fs.PathError{Op: "sync", Path: f.name, Err: err}
	}
	return nil
}

// syncAsync is a variable for tests.
var syncAsync = aio.Sync
