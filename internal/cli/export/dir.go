package export

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// readersGrace is how long the old tree stays complete for a program that opened it just before the switch.
const readersGrace = 200 * time.Millisecond

// directory is the destination of a tree. For a path named rules, the parent directory has:
//
//	rules                the live tree, with nothing but the archive's entries
//	.rules.cleat/names   the names that exports have written, and may therefore delete
//	.rules.cleat/lock    held during an export
//	.rules.cleat-new     the new tree before the switch, and the old one until it returns; see exchangeBack
//
// The names are fixed, so the next export removes whatever a crash has left.
type directory struct {
	File
	live, state, candidate string
}

// directory resolves the symbolic links in the path of a directory, which need not exist.
func (f File) directory() (directory, error) {
	live, err := filepath.EvalSymlinks(f.Path)
	if errors.Is(err, fs.ErrNotExist) {
		live, err = filepath.Clean(f.Path), nil
	}
	return directory{f, live, stateBeside(live), stateBeside(live) + "-new"}, err
}

// replaceTree is Replace for a directory. Entries get the owner, group and permissions of the directory itself.
func (f File) replaceTree(tree archive.Tree) (changed bool, err error) {
	d, err := f.directory()
	if err != nil {
		return false, err
	}
	lock, err := d.lock()
	if err != nil {
		return false, err
	}
	defer closeLocked(lock)
	if err := os.RemoveAll(d.candidate); err != nil {
		return false, err
	}
	root, _, err := d.inspect()
	if err != nil || root != nil && holds(d.live, tree) {
		return false, err
	}
	if err := d.refuseMounted(); err != nil {
		return false, err
	}
	defer func() { _ = os.RemoveAll(d.candidate) }() // The next export reports a failure.
	if err := d.prepare(tree, root); err != nil {
		return false, err
	}
	if err := d.before(); err != nil {
		return false, err
	}
	err = d.install(tree)
	return err == nil, err
}

// lock waits for other exports of the directory, and excludes them until closeLocked.
func (d directory) lock() (*os.File, error) {
	if _, err := os.Lstat(d.state); err != nil {
		if _, _, err := d.inspect(); err != nil { // A refused directory gets no state.
			return nil, err
		}
		if err := os.Mkdir(d.state, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, fmt.Errorf("cannot build a tree beside %s, in %s: %w; --in-place needs no writable parent",
				d.Path, filepath.Dir(d.live), errors.Unwrap(err))
		}
	}
	return d.awaitLock(os.OpenFile(filepath.Join(d.state, lockFile), os.O_RDWR|os.O_CREATE, newFileMode))
}

// awaitLock locks a file that has just been opened, and closes it if that fails.
func (d directory) awaitLock(lock *os.File, err error) (*os.File, error) {
	if err != nil {
		return nil, err
	}
	for deadline := time.Now().Add(lockWaitMax); !tryLock(lock); time.Sleep(pollEvery) {
		if time.Now().After(deadline) {
			lock.Close()
			return nil, fmt.Errorf("cannot write %s: another export has locked it for %v", d.Path, lockWaitMax)
		}
	}
	return lock, nil
}

// inspect returns the live directory and the names in it, or the reason why it must not be replaced. root is nil if the
// directory does not exist.
func (d directory) inspect() (root fs.FileInfo, names []string, err error) {
	switch root, err = os.Lstat(d.live); {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil, nil
	case err != nil:
		return nil, nil, err
	case !root.IsDir():
		return nil, nil, fmt.Errorf("cannot replace %s: %w", d.Path, syscall.ENOTDIR)
	case isMountPoint(d.live):
		return nil, nil, mountError(d.Path)
	}
	written, err := d.written()
	if err != nil {
		return nil, nil, err
	}
	_, err = os.Lstat(filepath.Join(d.live, innerState, lockFile))
	wasInPlace := err == nil // The state of that export goes with the old tree.
	err = archive.Walk(d.live, func(name string, info fs.FileInfo) error {
		path := filepath.Join(d.live, name)
		switch top, _, _ := strings.Cut(name, "/"); {
		case wasInPlace && top == innerState:
		case !has(written, name) || archive.KindOf(info.Mode()) == "":
			return fmt.Errorf("%w, such as %s: move them away, or keep them with --in-place", errForeign, path)
		case isMountPoint(path):
			return mountError(path)
		}
		names = append(names, name)
		return nil
	})
	return root, names, err
}

func mountError(path string) error {
	return fmt.Errorf("%w: pass --in-place, export to a directory below %s, or mount its parent instead", errMountPoint, path)
}

// refuseMounted returns an error if a mount would keep the old tree, which the export then empties.
func (d directory) refuseMounted() error {
	if where := mountedElsewhere(d.live); where != "" {
		return fmt.Errorf("%w, or a part of it, at %s: pass --in-place, or mount the parent of %s instead", errMounted, where, d.Path)
	}
	return nil
}

// written returns the sorted names that exports may delete. An export with InPlace keeps them inside the directory, and
// each kind of export takes over from the other.
func (d directory) written() ([]string, error) {
	outer, err := readNames(d.state)
	if err != nil && !d.InPlace { // An export in place need not have access to the parent.
		return nil, err
	}
	if has(outer, innerState) && !d.InPlace { // It came with an archive, or an exchange was interrupted.
		return outer, nil
	}
	inner, err := readNames(filepath.Join(d.live, innerState))
	if inner == nil && (err == nil || !d.InPlace) {
		return outer, nil
	}
	return inner, err
}

// record stores the names that exports may delete.
func (d directory) record(names []string) error {
	return durable.Replace(vfs.Default, filepath.Join(d.state, namesFile), ".new", encodeNames(names))
}

// prepare builds and checks the candidate.
func (d directory) prepare(tree archive.Tree, root fs.FileInfo) error {
	if err := d.build(tree, root); err != nil || d.Check == nil {
		return err
	}
	if err := d.check(d.candidate); err != nil || holds(d.candidate, tree) {
		return err
	}
	// The check has left something behind, such as a cache, for which the next export would refuse the directory.
	if err := os.RemoveAll(d.candidate); err != nil {
		return err
	}
	return d.build(tree, root)
}

// build writes a tree durably. root is the live directory, or nil.
func (d directory) build(tree archive.Tree, root fs.FileInfo) error {
	if err := os.Mkdir(d.candidate, 0o700); err != nil {
		return err
	}
	dir, err := os.OpenRoot(d.candidate) // No name escapes it, whatever this system makes of its characters.
	if err != nil {
		return err
	}
	defer dir.Close()
	top, err := dir.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()
	if root != nil {
		d.warn(copyAttributes(top, d.live)) // First, so that the entries inherit an SELinux label.
	}
	names := tree.Names()
	for _, name := range names {
		if e := tree[name]; e.Kind == archive.Directory {
			err = dir.Mkdir(name, 0o700)
		} else {
			err = dir.WriteFile(name, e.Data, newFileMode)
		}
		if err != nil {
			return writeError(filepath.Join(d.Path, name), err)
		}
	}
	for _, name := range names {
		f, err := dir.Open(name)
		if err != nil {
			return err
		}
		if root != nil {
			_ = copyAccess(f, d.live, root) // One warning, for the top, is enough.
		}
		if err := cmp.Or(f.Chmod(modeOf(tree[name].Kind, root)), f.Sync(), f.Close()); err != nil {
			return writeError(filepath.Join(d.Path, name), err)
		}
	}
	if root != nil { // Last, so that no other user can enter an unfinished tree.
		d.warn(copyAccess(top, d.live, root))
	}
	return cmp.Or(top.Chmod(modeOf(archive.Directory, root)), top.Sync())
}

// install switches to the candidate. It returns no error after that, because the caller must reload the service.
func (d directory) install(tree archive.Tree) error {
	root, old, err := d.inspect() // The check may have taken a long time.
	if err != nil {
		return err
	}
	if err := d.refuseMounted(); err != nil {
		return err
	}
	if len(old) > 0 {
		if err := d.preserveTree(tree); err != nil {
			return err
		}
	}
	if err := d.record(append(tree.Names(), old...)); err != nil { // A crash may leave either tree.
		return err
	}
	exchanged := false
	if root != nil { // A service may already work in an empty directory.
		err = exchangeAtomically(d.candidate, d.live)
		exchanged = err == nil
	}
	if !exchanged && len(old) == 0 {
		err = syscall.Rename(d.candidate, d.live) // Unlike os.Rename, it replaces an empty directory.
	}
	switch {
	case errors.Is(err, syscall.EBUSY):
		return mountError(d.Path)
	case errors.Is(err, syscall.EINVAL), errors.Is(err, syscall.EXDEV), errors.Is(err, errors.ErrUnsupported):
		return fmt.Errorf("%w (%w): pass --in-place, or export to a local file system instead of %s", errNoExchange, err, d.Path)
	case err != nil:
		return fmt.Errorf("cannot replace %s: %w", d.Path, err)
	}
	if root == nil {
		d.warn(fmt.Errorf("only this user can read the new directory %s; to let a service read it, change the "+
			"directory's group and mode, which the next export gives to its files", d.Path))
	}
	if err = durable.SyncDir(vfs.Default, filepath.Dir(d.live)); err == nil {
		err = d.record(tree.Names())
	}
	d.warn(err)
	if exchanged {
		d.warn(d.exchangeBack(tree, old))
	}
	return nil
}

// modeOf returns the mode of an entry below root. Without a root, only the owner has access, because values may be secrets.
func modeOf(kind archive.Kind, root fs.FileInfo) fs.FileMode {
	mode := fs.FileMode(0o700)
	if root != nil {
		mode |= root.Mode()
	}
	switch kind {
	case archive.File:
		return mode.Perm() &^ 0o111
	case archive.Executable:
		return mode.Perm()
	default:
		return mode & (fs.ModePerm | fs.ModeSetgid | fs.ModeSticky)
	}
}

// holds reports whether a directory has exactly the entries of a tree, with the access rights that it would give them.
func holds(dir string, tree archive.Tree) bool {
	root, err := os.Stat(dir)
	if err != nil {
		return false
	}
	found, differs := 0, errors.New("the trees differ")
	err = archive.Walk(dir, func(name string, info fs.FileInfo) error {
		found++
		e, wanted := tree[name]
		owned := sameOwner(info, root) || (!mayChange(root) && mayChange(info)) // This user cannot give files to the directory's owner.
		if !wanted || archive.KindOf(info.Mode()) != e.Kind || info.Mode().Perm() != modeOf(e.Kind, root).Perm() || !owned {
			return differs
		}
		if e.Kind == archive.Directory {
			return nil
		}
		if data, err := os.ReadFile(filepath.Join(dir, name)); err != nil || !bytes.Equal(data, e.Data) {
			return differs
		}
		return nil
	})
	return err == nil && found == len(tree)
}
