package export

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/internal/sys/child"
)

const (
	lockWaitMax = time.Minute // for other exports of the same file
	pollEvery   = 10 * time.Millisecond
)

// errNotWritable means that the path is no existing regular file that the user may rewrite.
var errNotWritable = errors.New("the file is not writable")

// replaceKeepingInode gives an existing file new content in its own inode, which bind mounts and hard links share.
// Meanwhile the inode has a temporary name (it is parked), and a stand-in with the new content takes its place, so whoever
// opens the path gets a whole file:
//
//	            path       parked name
//	prepare     inode      stand-in
//	exchange    stand-in   inode, being rewritten
//	exchange    inode      stand-in, to be removed
//
// Both are locked, so that another export cannot mistake the stand-in for the file.
func (f File) replaceKeepingInode(c *Content) (changed bool, err error) {
	file, err := f.openLocked()
	if err != nil {
		return false, err
	}
	defer closeLocked(file)
	same, err := c.matches(file)
	if err != nil {
		return false, err
	}
	if inode := openParked(file); inode != nil {
		return !same, unpark(inode, file.Name(), c.Write)
	}
	if same {
		return false, rewrite(file, c.Write, c.Write) // This only updates the time.
	}
	old, err := remember(file)
	if err != nil {
		return false, err
	}
	err = f.rewriteParked(file, old, c.Write)
	if errors.As(err, new(renameError)) {
		err = rewrite(file, old, c.Write)
	}
	return true, err
}

// openLocked opens the file for writing, once no other export is rewriting it.
func (f File) openLocked() (*os.File, error) {
	for deadline := time.Now().Add(lockWaitMax); time.Now().Before(deadline); time.Sleep(pollEvery) {
		path, _, err := f.target()
		if err != nil {
			return nil, errNotWritable
		}
		file, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return nil, errNotWritable
		}
		locked := tryLock(file)
		if locked && hasItsName(file) {
			return file, nil
		}
		closeLocked(file)
	}
	return nil, fmt.Errorf("cannot write %s: another export has locked it for %v", f.Path, lockWaitMax)
}

// hasItsName reports whether a file is still at the path by which it was opened.
func hasItsName(file *os.File) bool {
	opened, err := file.Stat()
	if err != nil {
		return false
	}
	named, err := os.Lstat(file.Name())
	return err == nil && os.SameFile(opened, named)
}

// rewriteParked rewrites a file while a stand-in has its name. After a renameError, nothing has changed.
func (f File) rewriteParked(file *os.File, old, data func(io.Writer) error) error {
	path := file.Name()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	_, stop := signal.NotifyContext(context.Background(), child.StopSignals...) // A signal must not leave the inode parked.
	defer stop()
	standIn, err := f.createCandidate(filepath.Dir(path))
	if err != nil {
		return classify(err)
	}
	defer discard(standIn)
	defer closeLocked(standIn)
	tryLock(standIn)                  // No other export knows it yet.
	_ = copyAttributes(standIn, path) // The file itself keeps them.
	if err := cmp.Or(copyAccess(standIn, path, info), standIn.Chmod(info.Mode().Perm())); err != nil {
		return renameError{err}
	}
	if err := setContent(standIn, data); err != nil {
		return writeError(path, err)
	}
	parked, err := parkedName(path, standIn)
	if err == nil {
		err = os.Rename(standIn.Name(), parked)
	}
	if err != nil {
		return renameError{err}
	}
	if err := exchange(parked, path); err != nil {
		_ = os.Remove(parked) // At worst, a hidden copy stays.
		return renameError{err}
	}
	syncDirectory(filepath.Dir(path)) // After a power failure, the path must not lead to a half-written inode.
	awaitReaders(file)
	err = rewrite(file, old, data)
	if errors.Is(err, errDamaged) {
		return err // The stand-in stays, and the next export repairs the inode.
	}
	return errors.Join(err, dismissStandIn(parked, path))
}

// unpark completes the work of an export that ended while the inode was parked. It closes the inode.
func unpark(inode *os.File, path string, data func(io.Writer) error) error {
	defer closeLocked(inode)
	tryLock(inode) // The stand-in's lock has kept other exports away.
	if err := setContent(inode, data); err != nil {
		return writeError(path, err)
	}
	return dismissStandIn(inode.Name(), path)
}

func dismissStandIn(parked, path string) error {
	if err := exchange(parked, path); err != nil {
		return fmt.Errorf("cannot move %s back to %s: %w", parked, path, err)
	}
	return os.Remove(parked)
}

var errDamaged = errors.New("its old content could not be restored")

// rewrite overwrites a file, and restores its old content if that fails.
func rewrite(file *os.File, old, data func(io.Writer) error) error {
	err := setContent(file, data)
	if err == nil {
		return nil
	}
	if restoring := setContent(file, old); restoring != nil {
		return fmt.Errorf("%w; %w", writeError(file.Name(), err), errDamaged)
	}
	return writeError(file.Name(), err)
}

// setContent truncates last, so that on a full disk the file keeps the blocks that its old content needs.
func setContent(file *os.File, data func(io.Writer) error) error {
	w := io.NewOffsetWriter(file, 0)
	if err := writeBuffered(w, data); err != nil {
		return err
	}
	size, _ := w.Seek(0, io.SeekCurrent) // It only returns the offset.
	return cmp.Or(file.Truncate(size), file.Sync())
}

// syncDirectory ignores errors, because a directory may be writable but not readable.
func syncDirectory(path string) {
	if dir, err := os.Open(path); err == nil {
		_ = dir.Sync()
		_ = dir.Close()
	}
}
