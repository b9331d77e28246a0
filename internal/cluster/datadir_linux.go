package cluster

import "golang.org/x/sys/unix"

// linkCount returns the number of names of an open file. It asks for nothing else, because since Linux 6.13 reading a
// file's times makes the next write update them, and the next sync then has to write the inode too.
func linkCount(fd int) (uint64, error) {
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_NLINK, &st); err != nil || st.Mask&unix.STATX_NLINK == 0 {
		return linkCountByStat(fd) // An old kernel, or a system call filter.
	}
	return uint64(st.Nlink), nil
}
