package disk

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// readable is an operating system file. On Linux it also has ReadCached.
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
