package disk

import (
	"errors"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Encrypted is a file system whose files are encrypted on the one below. It is for one data directory, whose
// keyring it has.
//
// Files that are there in plain, or under an older key, can be read. They never change: a caller that opens one for writing
// gets an encrypted copy in its place, so from the first moment on nothing is written in plain. Rest sees to the others.
type Encrypted struct {
	vfs.FS
	ring *keyring

	// names is held for reading while a file is opened, and for writing while a name gets another file, which may take
	// as long as the disk likes: so a name and the entry of files always mean the same one.
	names sync.RWMutex

	mu struct {
		sync.Mutex
		files map[string]*file
		copy  struct { // the file that is being replaced by an encrypted copy
			name string
			gone bool // it was removed, renamed, or replaced by another one
		}
	}
	copying sync.Mutex // one at a time; taken before names
}

// use returns the file that disk was opened on. The caller holds names.
func (e *Encrypted) use(name string, disk vfs.File) (f *file, length int64, found []prefix, err error) {
	name = filepath.Clean(name)
	info, err := disk.Stat()
	if err != nil {
		return nil, 0, nil, err
	}
	if length = info.Size(); length > 0 {
		if found, err = readPrefixes(disk); err != nil {
			return nil, 0, nil, err
		}
		if len(found) == 0 && e.ring.plain() {
			return nil, length, nil, nil // In plain.
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	f = e.mu.files[name]
	if f == nil {
		f = &file{fs: e, name: name, size: sizeOf(length), log: strings.Contains(filepath.Base(name), logName)}
		e.mu.files[name] = f
	}
	f.refs++
	return f, length, found, nil
}

func readPrefixes(disk vfs.File) ([]prefix, error) {
	b := make([]byte, marks*markBytes)
	n, err := disk.ReadAt(b, 0)
	if n == 0 && err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return readMarks(b[:n]), nil
}

// release ends a use.
func (e *Encrypted) release(f *file) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if f.refs--; f.refs == 0 && e.mu.files[f.name] == f {
		delete(e.mu.files, f.name)
	}
}

// forget is called when a name comes to mean another file, or none. Open handles keep the old one.
func (e *Encrypted) forget(name string) {
	name = filepath.Clean(name)
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.mu.files, name)
	if c := &e.mu.copy; c.name == name || within(c.name, name) {
		c.gone = true
	}
}

// forgetAll does the same for a directory with all in it.
func (e *Encrypted) forgetAll(dir string) {
	e.forget(dir)
	dir = filepath.Clean(dir)
	e.mu.Lock()
	defer e.mu.Unlock()
	maps.DeleteFunc(e.mu.files, func(name string, _ *file) bool { return within(name, dir) })
}

func within(name, dir string) bool { return strings.HasPrefix(name, dir+string(filepath.Separator)) }

// Open implements vfs.FS.
func (e *Encrypted) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	e.names.RLock()
	defer e.names.RUnlock()
	disk, err := e.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	f, _, _, err := e.use(name, disk)
	if err != nil {
		return nil, errors.Join(err, disk.Close())
	}
	if f == nil {
		return disk, nil
	}
	return &handle{file: f, disk: disk}, nil
}

// OpenReadWrite implements vfs.FS.
func (e *Encrypted) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	if err := e.ring.use(); err != nil {
		return nil, err
	}
	for {
		f, err := e.openWriter(name, category, opts...)
		if f != nil || err != nil {
			return f, err
		}
		if err := e.encrypt(name, nil); err != nil {
			return nil, err
		}
	}
}

// openWriter returns nil if the file has to be encrypted first.
func (e *Encrypted) openWriter(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	e.names.RLock()
	defer e.names.RUnlock()
	disk, err := e.FS.OpenReadWrite(name, category, opts...)
	if err != nil {
		return nil, err
	}
	f, length, found, err := e.use(name, disk)
	if err == nil && f == nil {
		return nil, disk.Close()
	}
	if err == nil && !e.ring.current(found) && length > 0 {
		e.release(f)
		return nil, disk.Close()
	}
	if err == nil {
		if err = f.startWriting(disk, length, found); err != nil {
			e.release(f)
		}
	}
	if err != nil {
		return nil, errors.Join(err, disk.Close())
	}
	return &handle{file: f, disk: disk, writes: true}, nil
}

// Create implements vfs.FS.
func (e *Encrypted) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := e.ring.use(); err != nil {
		return nil, err
	}
	if err := e.create(name, category); err != nil {
		return nil, err
	}
	return e.openWriter(name, category)
}

func (e *Encrypted) create(name string, category vfs.DiskWriteCategory) error {
	e.names.Lock()
	defer e.names.Unlock()
	e.forget(name)
	f, err := e.FS.Create(name, category)
	if err != nil {
		return err
	}
	return f.Close() // What was created need not take writes at a place.
}

// ReuseForWrite implements vfs.FS. No file is used again.
func (e *Encrypted) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := e.Remove(oldname); err != nil {
		return nil, err
	}
	return e.Create(newname, category)
}

// Rename implements vfs.FS.
func (e *Encrypted) Rename(oldname, newname string) error {
	e.names.Lock()
	defer e.names.Unlock()
	from, to := filepath.Clean(oldname), filepath.Clean(newname)
	e.mu.Lock()
	f := e.mu.files[from]
	e.mu.Unlock()
	if err := e.FS.Rename(oldname, newname); err != nil {
		return err
	}
	if info, err := e.FS.Stat(newname); err == nil && info.IsDir() {
		e.forgetAll(from)
		return nil
	}
	e.forget(from)
	e.forget(to)
	if f != nil {
		e.mu.Lock()
		f.name, e.mu.files[to] = to, f
		e.mu.Unlock()
	}
	return nil
}

// Remove implements vfs.FS.
func (e *Encrypted) Remove(name string) error {
	e.forget(name)
	err := e.FS.Remove(name)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// A directory may have a copy in it that nobody else knows of.
	names, listErr := e.FS.List(name)
	found := false
	for _, n := range names {
		if strings.HasSuffix(n, copySuffix) {
			found = e.FS.Remove(e.PathJoin(name, n)) == nil || found
		}
	}
	if listErr != nil || !found {
		return err
	}
	return e.FS.Remove(name)
}

// RemoveAll implements vfs.FS.
func (e *Encrypted) RemoveAll(name string) error {
	e.forgetAll(name)
	return e.FS.RemoveAll(name)
}

// Stat implements vfs.FS.
func (e *Encrypted) Stat(name string) (vfs.FileInfo, error) {
	e.names.RLock()
	defer e.names.RUnlock()
	info, err := e.FS.Stat(name)
	if err != nil || info.IsDir() || info.Size() == 0 {
		return info, err
	}
	e.mu.Lock()
	f := e.mu.files[filepath.Clean(name)]
	e.mu.Unlock()
	if f != nil {
		f.mu.RLock()
		defer f.mu.RUnlock()
		return sized{info, f.size}, nil
	}
	if !e.ring.plain() {
		return sized{info, sizeOf(info.Size())}, nil
	}
	disk, err := e.FS.Open(name)
	if err != nil {
		return nil, err
	}
	found, err := readPrefixes(disk)
	if err = errors.Join(err, disk.Close()); err != nil || len(found) == 0 {
		return info, err
	}
	return sized{info, sizeOf(info.Size())}, nil
}

// Unwrap implements vfs.FS.
func (e *Encrypted) Unwrap() vfs.FS { return e.FS }
