//go:build linux || darwin

package export

import (
	"fmt"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// aclAttribute holds the access control list of a file on Linux.
const aclAttribute = "system.posix_acl_access"

// copyAccess gives f the group, the access control list and the owner of the file at path. It sets each separately,
// because only root may change the owner, but any user may set a group that they belong to.
func copyAccess(f *os.File, path string, info os.FileInfo) error {
	old := info.Sys().(*syscall.Stat_t)
	var lost []string
	if f.Chown(-1, int(old.Gid)) != nil {
		lost = append(lost, fmt.Sprint("group ", old.Gid))
	}
	acl := make([]byte, 64<<10)
	if n, err := unix.Getxattr(path, aclAttribute, acl); err == nil && unix.Fsetxattr(int(f.Fd()), aclAttribute, acl[:n], 0) != nil {
		lost = append(lost, "access control list")
	}
	if f.Chown(int(old.Uid), -1) != nil {
		lost = append(lost, fmt.Sprint("owner ", old.Uid))
	}
	if len(lost) > 0 {
		return fmt.Errorf("%s loses its %s, which this user may not set", path, strings.Join(lost, " and "))
	}
	return nil
}

// shapedAttribute marks a file that was written from a shape, so that a restarted watch notices that the shape has
// vanished. A comment could not serve, because JSON has none.
const shapedAttribute = "user.cleat.shaped"

// markShaped ignores errors, because some file systems have no extended attributes.
func markShaped(path string, shaped bool) {
	if shaped {
		_ = unix.Setxattr(path, shapedAttribute, []byte("1"), 0)
	} else {
		_ = unix.Removexattr(path, shapedAttribute)
	}
}

func isMarkedShaped(path string) bool {
	_, err := unix.Getxattr(path, shapedAttribute, nil)
	return err == nil
}
