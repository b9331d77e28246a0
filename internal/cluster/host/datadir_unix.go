//go:build unix

package host

import (
	"io/fs"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// isLinked reports whether an open file still has a directory entry. It returns true if the system call fails.
func isLinked(f vfs.File) bool {
	if f.Fd() == vfs.InvalidFd {
		return false
	}
	linked, err := hasLink(int(f.Fd()))
	return err != nil || linked
}

func hasLinkByStat(fd int) (bool, error) {
	var st syscall.Stat_t
	err := syscall.Fstat(fd, &st)
	return st.Nlink > 0, err
}

// inodeOf returns the inode number of a file, or 0.
func inodeOf(info fs.FileInfo) uint64 {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return st.Ino
	}
	return 0
}
