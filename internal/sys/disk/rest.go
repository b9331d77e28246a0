package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// copySuffix ends the names of encrypted copies that are being made.
const copySuffix = ".encrypted.tmp"

// encrypt puts an encrypted copy in the place of a file. Nobody writes to it: a writer calls this first. pause is
// called now and then.
func (e *Encrypted) encrypt(name string, pause func() error) error {
	e.copying.Lock()
	defer e.copying.Unlock()
	e.setCopy(name)
	defer e.setCopy("")
	source, err := e.Open(name)
	if err != nil {
		return err
	}
	defer source.Close()
	if done, err := e.encrypted(name); done || err != nil {
		return err // Somebody else was quicker.
	}
	if err = e.copy(source, name+copySuffix, pause); err == nil {
		err = e.replace(name)
	}
	if err != nil {
		_ = e.Remove(name + copySuffix)
		return fmt.Errorf("encrypt %s: %w", name, err)
	}
	return nil
}

func (e *Encrypted) setCopy(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.mu.copy.name, e.mu.copy.gone = name, false
}

// encrypted reports whether a file is encrypted with the newest key, or empty.
func (e *Encrypted) encrypted(name string) (bool, error) {
	f, err := e.FS.Open(name)
	if err != nil {
		return false, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return true, err
	}
	found, err := readPrefixes(f)
	return e.ring.current(found), err
}

func (e *Encrypted) copy(source io.Reader, name string, pause func() error) error {
	f, err := e.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	b := make([]byte, 256<<10)
	for err == nil {
		var n int
		n, err = io.ReadFull(source, b)
		if n > 0 {
			if _, err := f.Write(b[:n]); err != nil {
				return errors.Join(err, f.Close())
			}
		}
		if err == nil && pause != nil {
			err = pause()
		}
	}
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// replace gives the copy its name, durably: from now on what is synced is synced there.
func (e *Encrypted) replace(name string) error {
	e.names.Lock()
	defer e.names.Unlock()
	e.mu.Lock()
	gone := e.mu.copy.gone
	e.mu.Unlock()
	if gone {
		return ignoreGone(e.FS.Remove(name + copySuffix))
	}
	if err := e.FS.Rename(name+copySuffix, name); err != nil {
		return err
	}
	e.forget(name)
	return durable.SyncDir(e.FS, e.PathDir(name))
}

// Settled reports whether all files are encrypted with the newest key.
func (e *Encrypted) Settled() bool { return e.ring.settled() }

// Rest encrypts all files that are in plain or under an earlier key: all in dir whose names are owned, with all that is in
// them. It takes half of the time at most, so that others get to the disk. Afterwards files in plain are not accepted any
// more, and earlier keys are forgotten.
func (e *Encrypted) Rest(ctx context.Context, dir string, owned func(name string) bool) error {
	if e.Settled() {
		return nil
	}
	if err := e.ring.use(); err != nil {
		return err
	}
	began := time.Now()
	pause := func() error {
		busy := time.Since(began)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(busy):
		}
		began = time.Now()
		return nil
	}
	// A file may have been moved meanwhile to where nobody looked any more.
	for found := true; found; {
		found = false
		names, err := e.FS.List(dir)
		if err != nil {
			return err
		}
		for _, name := range slices.DeleteFunc(names, func(name string) bool { return !owned(name) }) {
			some, err := e.rest(e.PathJoin(dir, name), pause)
			if err != nil {
				return err
			}
			found = found || some
		}
	}
	return e.ring.settle()
}

func (e *Encrypted) rest(path string, pause func() error) (found bool, err error) {
	info, err := e.FS.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if info.IsDir() {
		names, err := e.FS.List(path)
		for _, name := range names {
			some, err := e.rest(e.PathJoin(path, name), pause)
			if err != nil {
				return found, err
			}
			found = found || some
		}
		return found, ignoreGone(err)
	}
	if strings.HasSuffix(path, copySuffix) {
		return false, ignoreGone(e.removeCopy(path))
	}
	done, err := e.encrypted(path)
	if done || err != nil {
		return false, ignoreGone(err)
	}
	return true, ignoreGone(e.encrypt(path, pause))
}

// removeCopy removes a copy that a crash left.
func (e *Encrypted) removeCopy(path string) error {
	e.copying.Lock()
	defer e.copying.Unlock()
	return e.Remove(path)
}

// ignoreGone is for files that were removed while they were looked at.
func ignoreGone(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
