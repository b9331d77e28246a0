//go:build unix

package cluster

import (
	"io/fs"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// isLinked reports whether an open file is known to have a name.
func isLinked(f vfs.File) bool {
	var st syscall.Stat_t
	return f.Fd() != vfs.InvalidFd && (syscall.Fstat(int(f.Fd()), &st) != nil || st.Nlink > 0)
}

// inodeOf returns the inode number of a file, or 0.
func inodeOf(info fs.FileInfo) uint64 {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return st.Ino
	}
	return 0
}
