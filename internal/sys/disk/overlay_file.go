package disk

import (
	"io"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// pageBytes is the unit in which an overlay copies a file on write.
const pageBytes = 4096

// overlayFile is an open file or directory of an overlay.
type overlayFile struct {
	*inode
	fs     *overlay
	name   string
	base   vfs.File // nil if the base holds none of its bytes
	offset int64
}

func (f *overlayFile) ReadAt(p []byte, offset int64) (n int, err error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if left := max(0, f.size-offset); left < int64(len(p)) {
		p, err = p[:left], io.EOF
	}
	if n, err := f.readBase(p, offset); err != nil {
		return n, err
	}
	for n < len(p) && len(f.pages) > 0 {
		at := offset + int64(n)
		if page := f.pages[at/pageBytes]; page != nil {
			copy(p[n:], page[at%pageBytes:])
		}
		n += int(pageBytes - at%pageBytes)
	}
	return len(p), err
}

// readBase fills p from the original file, and with zeros past its end.
func (f *overlayFile) readBase(p []byte, offset int64) (int, error) {
	stored := int(min(int64(len(p)), max(0, f.originSize-offset)))
	clear(p[stored:])
	if stored > 0 {
		if n, err := f.base.ReadAt(p[:stored], offset); n < stored {
			return n, err
		}
	}
	return len(p), nil
}

func (f *overlayFile) WriteAt(p []byte, offset int64) (n int, err error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if f.pages == nil {
		f.pages = make(map[int64]*[pageBytes]byte)
	}
	for n < len(p) {
		at := offset + int64(n)
		page := f.pages[at/pageBytes]
		if page == nil {
			page = new([pageBytes]byte)
			if _, err := f.readBase(page[:], at-at%pageBytes); err != nil {
				return n, err
			}
			f.pages[at/pageBytes] = page
		}
		n += copy(page[at%pageBytes:], p[n:])
		f.size = max(f.size, offset+int64(n))
	}
	return n, nil
}

func (f *overlayFile) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, f.offset)
	f.offset += int64(n)
	if n > 0 && err == io.EOF {
		err = nil
	}
	return n, err
}

func (f *overlayFile) Write(p []byte) (int, error) {
	n, err := f.WriteAt(p, f.offset)
	f.offset += int64(n)
	return n, err
}

func (f *overlayFile) Stat() (vfs.FileInfo, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	return f.info(f.name), nil
}

func (f *overlayFile) Close() error {
	if f.base == nil {
		return nil
	}
	return f.base.Close()
}

func (f *overlayFile) Preallocate(int64, int64) error { return nil }
func (f *overlayFile) Prefetch(int64, int64) error    { return nil }
func (f *overlayFile) Sync() error                    { return nil }
func (f *overlayFile) SyncData() error                { return nil }
func (f *overlayFile) SyncTo(int64) (bool, error)     { return true, nil }
func (f *overlayFile) Fd() uintptr                    { return vfs.InvalidFd }

type overlayInfo struct {
	name string
	size int64
	mode fs.FileMode
}

func (n *inode) info(path string) overlayInfo {
	if n.entries != nil {
		return overlayInfo{filepath.Base(path), 0, fs.ModeDir | privateDir}
	}
	return overlayInfo{filepath.Base(path), n.size, privateFile}
}

func (i overlayInfo) Name() string           { return i.name }
func (i overlayInfo) Size() int64            { return i.size }
func (i overlayInfo) Mode() fs.FileMode      { return i.mode }
func (i overlayInfo) IsDir() bool            { return i.mode.IsDir() }
func (i overlayInfo) ModTime() time.Time     { return time.Time{} }
func (i overlayInfo) Sys() any               { return nil }
func (i overlayInfo) DeviceID() vfs.DeviceID { return vfs.DeviceID{} }
