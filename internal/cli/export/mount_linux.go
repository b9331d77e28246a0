package export

import "golang.org/x/sys/unix"

// isMountPoint also detects a bind mount, which has the device of its parent. Before Linux 5.8 it returns false.
func isMountPoint(path string) bool {
	var st unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, 0, &st) == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}
