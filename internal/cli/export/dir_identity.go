package export

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// linkFile is the name in the state directory through which a file passes on its way into the old tree.
const linkFile = "link"

// exchangeBack follows an exchange. It brings the old tree up to date while no path leads to it, and puts it back in
// place. A program that opens files by path thus sees only whole versions, and one that works in the directory, or
// watches it, follows file by file instead of being left in a deleted directory. old has the names in the old tree.
func (d directory) exchangeBack(tree archive.Tree, old []string) error {
	if len(old) > 0 {
		time.Sleep(readersGrace)
	}
	err := d.updateOld(tree, old)
	if err == nil {
		err = exchangeAtomically(d.candidate, d.live)
	}
	if err != nil {
		return fmt.Errorf("restart any program whose working directory is in %s, because that directory had to be replaced: %w", d.Path, err)
	}
	defer time.Sleep(readersGrace)
	return durable.SyncDir(vfs.Default, filepath.Dir(d.live))
}

// updateOld gives the old tree the live tree's entries, with hard links to its files. A service's user may own both
// trees, so no name is resolved outside them.
func (d directory) updateOld(tree archive.Tree, old []string) error {
	var roots [3]*os.Root
	for i, path := range []string{d.live, d.candidate, d.state} {
		opened, err := openState(path)
		if err != nil {
			return err
		}
		defer opened.Close()
		roots[i] = opened.Root
	}
	live, was, st := roots[0], roots[1], roots[2]
	root, err := live.Stat(".")
	if err != nil {
		return err
	}
	directories := []string{"."}
	if err := d.adoptDirectory(was, ".", root); err != nil {
		return err
	}
	for _, name := range slices.Backward(old) {
		e, stays := tree[name]
		if info, err := was.Lstat(name); err == nil && stays && info.IsDir() == (e.Kind == archive.Directory) {
			continue
		}
		if err := was.RemoveAll(name); err != nil {
			return err
		}
	}
	for _, name := range tree.Names() {
		if tree[name].Kind == archive.Directory {
			directories = append(directories, name)
			err = d.adoptDirectory(was, name, root)
		} else {
			err = relink(live, was, st, name)
		}
		if err != nil {
			return err
		}
	}
	for _, name := range directories {
		if err := syncIn(was, name); err != nil {
			return err
		}
	}
	return nil
}

// adoptDirectory makes sure that the old tree has a directory, with the access rights of root, the live tree's top.
func (d directory) adoptDirectory(was *os.Root, name string, root fs.FileInfo) error {
	if err := was.Mkdir(name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	dir, err := was.OpenRoot(name) // Unlike Open, it refuses a file.
	if err != nil {
		return err
	}
	defer dir.Close()
	f, err := dir.Open(".")
	if err != nil {
		return err
	}
	if info, err := f.Stat(); err != nil || !mayChange(info) {
		return cmp.Or(err, f.Close())
	}
	_ = copyAccess(f, d.live, root) // build has warned.
	return cmp.Or(f.Chmod(modeOf(archive.Directory, root)), f.Close())
}

// mayChange reports whether this user may change the mode and the group of a file.
func mayChange(info fs.FileInfo) bool {
	owner, _ := ownerOf(info)
	return os.Geteuid() == 0 || owner == os.Geteuid()
}
