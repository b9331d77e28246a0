// Package disk is the way to the files of a data directory. They are for their owner only: what users
// store is nobody else's on the machine.
package disk

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// What others than the owner may do, and what a file and a directory get.
const (
	others      fs.FileMode = 0o077
	privateFile fs.FileMode = 0o600
	privateDir  fs.FileMode = 0o700
)

// Private is the file system of the machine, on which new files and directories are for their owner only,
// whatever the umask is.
var Private vfs.FS = private{FS: vfs.Default}

type private struct {
	vfs.FS
	uid, gid int // the owner of new files, unless uid is 0; see OwnedLike
}

// claim creates an empty private file, so that no other user can open it before its mode is set.
func (p private) claim(name string) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, privateFile)
	if err != nil {
		return err
	}
	if p.uid != 0 {
		err = f.Chown(p.uid, p.gid)
	}
	return errors.Join(err, f.Close())
}

// Create implements vfs.FS.
func (p private) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	err := p.claim(name)
	for errors.Is(err, fs.ErrExist) {
		if err = os.Remove(name); err == nil || errors.Is(err, fs.ErrNotExist) {
			err = p.claim(name)
		}
	}
	if err != nil {
		return nil, err
	}
	return p.open(name, category)
}

// OpenReadWrite implements vfs.FS.
func (p private) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	if err := p.claim(name); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return p.open(name, category, opts...)
}

func (p private) open(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := p.FS.OpenReadWrite(name, category, opts...)
	if err != nil {
		return nil, err
	}
	return &writable{readable{File: f}, name}, nil
}

// Lock implements vfs.FS.
func (p private) Lock(name string) (io.Closer, error) {
	if err := p.claim(name); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return p.FS.Lock(name)
}

// MkdirAll implements vfs.FS.
func (p private) MkdirAll(dir string, perm fs.FileMode) error {
	if p.uid == 0 {
		return p.FS.MkdirAll(dir, perm&privateDir)
	}
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := p.MkdirAll(filepath.Dir(dir), perm); err != nil {
		return err
	}
	if err := p.FS.MkdirAll(dir, perm&privateDir); err != nil {
		return err
	}
	return os.Lchown(dir, p.uid, p.gid)
}

// Unwrap implements vfs.FS.
func (p private) Unwrap() vfs.FS { return p.FS }

// MakePrivate takes from others what earlier releases, and copies with another umask, left open to them: all in dir
// whose names are owned, with all that is in them. The creator of dir decides about that one, and about what else
// lies there.
func MakePrivate(dir string, owned func(name string) bool) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	errs := []error{err}
	for _, e := range entries {
		if !owned(e.Name()) {
			continue
		}
		path := filepath.Join(dir, e.Name())
		info, err := os.Stat(path) // An operator may have put a part elsewhere, by a link.
		if err == nil {
			err = makePrivate(path, info)
		}
		if !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// makePrivate changes a directory after all that is in it. So one that is private needs no look inside: thousands of
// streams cost nothing but once.
func makePrivate(path string, info fs.FileInfo) error {
	if info.Mode().Perm()&others == 0 || !info.IsDir() && !info.Mode().IsRegular() {
		return nil
	}
	if info.IsDir() {
		entries, err := os.ReadDir(path)
		if err != nil {
			return err
		}
		for _, e := range entries {
			info, err := e.Info()
			if err == nil {
				err = makePrivate(filepath.Join(path, e.Name()), info)
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return os.Chmod(path, info.Mode().Perm()&^others)
}
