package inspect

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/cockroachdb/errors/oserror"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// The parts of a server's directory.
const (
	lockFile   = "lock"
	walDir     = "wal"
	metaDir    = "meta"
	streamsDir = "streams"
	rocksDir   = "rocksdb"
	damagedDir = "damaged" // what repair has put aside
)

// A server's directory is locked while its files are looked at, so that none writes meanwhile. Files that
// are not in one, such as a copy of an engine, need no lock.

// Root finds the server's directory that a path is in or below, "" if there is none.
func Root(fs vfs.FS, path string) string {
	dir := path
	for range 4 {
		if isServer(fs, dir) {
			return dir
		}
		parent := fs.PathDir(dir)
		if parent == dir {
			break
		}
		dir = parent
	}
	return ""
}

// Lock locks a server's directory; with "" it does nothing.
func Lock(fs vfs.FS, root string) (unlock io.Closer, err error) {
	if root == "" {
		return io.NopCloser(nil), nil
	}
	l, err := fs.Lock(fs.PathJoin(root, lockFile))
	if err != nil {
		return nil, fmt.Errorf("%s is in use: stop the server first (%w)", root, err)
	}
	return l, nil
}

// isServer reports whether a directory is that of a server.
func isServer(fs vfs.FS, dir string) bool {
	_, err := fs.Stat(fs.PathJoin(dir, lockFile))
	return err == nil && isDir(fs, fs.PathJoin(dir, walDir))
}

func isDir(fs vfs.FS, path string) bool {
	info, err := fs.Stat(path)
	return err == nil && info.IsDir()
}

// WALDir is where the Raft log is: in a server's directory, or in the directory itself.
func WALDir(fs vfs.FS, path string) string {
	if dir := fs.PathJoin(path, walDir); isDir(fs, dir) {
		return dir
	}
	return path
}

// list returns the names in a directory, none if it is not there.
func list(fs vfs.FS, dir string) ([]string, error) {
	names, err := fs.List(dir)
	if oserror.IsNotExist(err) || errors.Is(err, vfs.ErrUnsupported) {
		return nil, nil
	}
	return names, err
}

// groupOf is the Raft group of an engine, by its name, 0 for others.
func groupOf(engine string) (group uint64) {
	var replica uint64
	if n, err := fmt.Sscanf(engine, "g%d-r%d", &group, &replica); n != 2 || err != nil || strings.ContainsAny(engine, "/\\") {
		return 0
	}
	return group
}
