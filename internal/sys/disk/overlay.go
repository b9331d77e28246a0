package disk

import (
	"errors"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Overlay returns a copy-on-write view of base: every change stays in memory, and base is only read. Previews run the
// real recovery code on it. If base already rests on an overlay, Overlay returns base.
func Overlay(base vfs.FS) vfs.FS {
	for below := base; below != nil; below = below.Unwrap() {
		if _, ok := below.(*overlay); ok {
			return base
		}
	}
	return &overlay{base: base, roots: make(map[string]*inode)}
}

// overlay does not embed its base, so that a method added to vfs.FS cannot write through by accident.
type overlay struct {
	base vfs.FS

	mu    sync.Mutex // guards all inodes
	roots map[string]*inode
}

// inode is a file or directory of an overlay.
type inode struct {
	origin string // the path in the base, or "" if it was created in the overlay

	entries map[string]*inode // nil for a file; holds the names looked up so far, with nil for a removed one

	size, originSize int64
	pages            map[int64]*[pageBytes]byte // the modified pages, by number
}

func newDirectory(origin string) *inode {
	return &inode{origin: origin, entries: make(map[string]*inode)}
}

// lookUp resolves a path. The caller holds mu.
func (o *overlay) lookUp(path string) (*inode, error) {
	if path = filepath.Clean(path); filepath.Dir(path) == path {
		if o.roots[path] == nil {
			o.roots[path] = newDirectory(path)
		}
		return o.roots[path], nil
	}
	dir, err := o.directory(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	name := filepath.Base(path)
	n, known := dir.entries[name]
	if !known && dir.origin != "" {
		origin := filepath.Join(dir.origin, name)
		info, err := o.base.Stat(origin)
		if err != nil {
			return nil, err
		}
		n = (&inode{origin: origin, size: info.Size(), originSize: info.Size()})
		if info.IsDir() {
			n = newDirectory(origin)
		}
		dir.entries[name] = n
	}
	if n == nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: fs.ErrNotExist}
	}
	return n, nil
}

func (o *overlay) directory(path string) (*inode, error) {
	n, err := o.lookUp(path)
	if err == nil && n.entries == nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: syscall.ENOTDIR}
	}
	return n, err
}

// bind makes path refer to n, or to nothing if n is nil.
func (o *overlay) bind(path string, n *inode) error {
	dir, err := o.directory(filepath.Dir(filepath.Clean(path)))
	if err == nil {
		dir.entries[filepath.Base(path)] = n
	}
	return err
}

func (o *overlay) Create(name string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := new(inode)
	if err := o.bind(name, n); err != nil {
		return nil, err
	}
	return &overlayFile{fs: o, name: name, inode: n}, nil
}

func (o *overlay) Open(name string, _ ...vfs.OpenOption) (vfs.File, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, err := o.lookUp(name)
	if err != nil {
		return nil, err
	}
	f := &overlayFile{fs: o, name: name, inode: n}
	if n.originSize > 0 {
		if f.base, err = o.base.Open(n.origin); err != nil {
			return nil, err
		}
	}
	return f, nil
}

func (o *overlay) OpenReadWrite(name string, category vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	f, err := o.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return o.Create(name, category)
	}
	return f, err
}

func (o *overlay) OpenDir(name string) (vfs.File, error) { return o.Open(name) }

func (o *overlay) Link(oldname, newname string) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, err := o.lookUp(oldname)
	if err != nil {
		return err
	}
	if _, err := o.lookUp(newname); err == nil {
		return &fs.PathError{Op: "link", Path: newname, Err: fs.ErrExist}
	}
	return o.bind(newname, n)
}

func (o *overlay) Rename(oldname, newname string) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, err := o.lookUp(oldname)
	if err != nil || filepath.Clean(oldname) == filepath.Clean(newname) {
		return err
	}
	if err := o.bind(newname, n); err != nil {
		return err
	}
	return o.bind(oldname, nil)
}

func (o *overlay) ReuseForWrite(oldname, newname string, _ vfs.DiskWriteCategory) (vfs.File, error) {
	if err := o.Rename(oldname, newname); err != nil {
		return nil, err
	}
	return o.Open(newname)
}

func (o *overlay) Remove(name string) error {
	if _, err := o.Stat(name); err != nil {
		return err
	}
	if names, _ := o.List(name); len(names) > 0 { // List fails for a file.
		return &fs.PathError{Op: "remove", Path: name, Err: syscall.ENOTEMPTY}
	}
	return o.RemoveAll(name)
}

func (o *overlay) RemoveAll(name string) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if err := o.bind(name, nil); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (o *overlay) MkdirAll(dir string, _ fs.FileMode) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.mkdirAll(filepath.Clean(dir))
}

func (o *overlay) mkdirAll(dir string) error {
	if _, err := o.directory(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := o.mkdirAll(filepath.Dir(dir)); err != nil {
		return err
	}
	return o.bind(dir, newDirectory(""))
}

// Lock excludes a running server. If the base has no such lock file, no server holds it.
func (o *overlay) Lock(name string) (io.Closer, error) {
	if _, err := o.base.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return io.NopCloser(nil), nil
	}
	if _, ok := o.base.(private); ok {
		return lockShared(name)
	}
	return o.base.Lock(name)
}

func (o *overlay) List(dir string) (names []string, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, err := o.directory(dir)
	if err == nil && n.origin != "" {
		names, err = o.base.List(n.origin)
	}
	if err != nil {
		return nil, err
	}
	names = append(names, slices.Sorted(maps.Keys(n.entries))...)
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		entry, known := n.entries[name]
		return known && entry == nil
	}), nil
}

func (o *overlay) Stat(name string) (vfs.FileInfo, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, err := o.lookUp(name)
	if err != nil {
		return nil, err
	}
	return n.info(name), nil
}

func (o *overlay) GetDiskUsage(path string) (vfs.DiskUsage, error) { return o.base.GetDiskUsage(path) }
func (o *overlay) PathBase(path string) string                     { return o.base.PathBase(path) }
func (o *overlay) PathJoin(elem ...string) string                  { return o.base.PathJoin(elem...) }
func (o *overlay) PathDir(path string) string                      { return o.base.PathDir(path) }
func (o *overlay) Unwrap() vfs.FS                                  { return nil }
