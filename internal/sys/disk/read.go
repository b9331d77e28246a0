package disk

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// CachedReader is a file with a cheaper way to read small ranges that the operating system has cached.
type CachedReader interface {
	// ReadCached reports whether it has filled p. If not, the caller must use ReadAt, which also reports any error. The
	// file must not be closed concurrently.
	ReadCached(p []byte, offset int64) bool
}

// readable is an operating system file. On Linux it is a CachedReader.
type readable struct {
	vfs.File
	uncached atomic.Bool // the kernel or the file system has refused ReadCached
}

// Open implements vfs.FS.
func (p private) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := p.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	return &readable{File: f}, nil
}
