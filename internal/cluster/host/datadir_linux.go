package host

import "golang.org/x/sys/unix"

// hasLink reports whether an open file still has a directory entry. It requests only the link count, to keep fsync
// cheap: since Linux 6.13, reading a file's timestamps makes the next write update them, and the next fsync must then
// write the inode too.
func hasLink(fd int) (bool, error) {
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_NLINK, &st); err != nil || st.Mask&unix.STATX_NLINK == 0 {
		return hasLinkByStat(fd) // statx is unavailable on an old kernel or under a system call filter.
	}
	return st.Nlink > 0, nil
}
