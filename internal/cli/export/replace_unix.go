//go:build linux || darwin

package export

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// aclAttribute holds the access control list of a file on Linux.
const aclAttribute = "system.posix_acl_access"

// attributeBytesMax is Linux's limit on the value of an extended attribute, and on the list of their names.
const attributeBytesMax = 64 << 10

// contentAttributes vouch for the old content, so a new file must not inherit them.
var contentAttributes = []string{"security.capability", "security.ima", "security.evm"}

// copyAttributes gives f the extended attributes of the file at path, such as its SELinux label. It must precede
// copyAccess, which may take away the permission to set them.
func copyAttributes(f *os.File, path string) error {
	buf, own := make([]byte, attributeBytesMax), make([]byte, attributeBytesMax)
	size, _ := unix.Listxattr(path, buf) // Some file systems have no extended attributes.
	var lost []string
	for name := range strings.SplitSeq(string(buf[:max(size, 0)]), "\x00") {
		if name == "" || name == aclAttribute || slices.Contains(contentAttributes, name) {
			continue
		}
		n, err := unix.Getxattr(path, name, buf)
		if err == nil {
			if m, err := unix.Fgetxattr(int(f.Fd()), name, own); err == nil && bytes.Equal(own[:m], buf[:n]) {
				continue // A user may be forbidden to set even the label that a file already has.
			}
			err = unix.Fsetxattr(int(f.Fd()), name, buf[:n], 0)
		}
		if err != nil {
			lost = append(lost, name)
		}
	}
	if len(lost) > 0 {
		return fmt.Errorf("%s loses extended attributes that this user may not copy: %q", path, lost)
	}
	return nil
}

// copyAccess gives f the group, the access control list and the owner of the file at path. It sets each separately,
// because only root may change the owner, but any user may set a group that they belong to.
func copyAccess(f *os.File, path string, info os.FileInfo) error {
	old := info.Sys().(*syscall.Stat_t)
	var lost []string
	if f.Chown(-1, int(old.Gid)) != nil {
		lost = append(lost, fmt.Sprint("group ", old.Gid))
	}
	_ = unix.Fremovexattr(int(f.Fd()), aclAttribute) // The directory may have supplied one that the old file lacks.
	acl := make([]byte, attributeBytesMax)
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

// relink atomically makes a name in the tree to a hard link to the same name in the tree from. The link is created in via.
func relink(from, to, via *os.Root, name string) error {
	var dirs [3]int
	for i, root := range []*os.Root{from, to, via} {
		parent := filepath.Dir(name)
		if root == via {
			parent = "."
		}
		dir, err := root.Open(parent)
		if err != nil {
			return err
		}
		defer dir.Close()
		dirs[i] = int(dir.Fd())
	}
	base := filepath.Base(name)
	_ = unix.Unlinkat(dirs[2], linkFile, 0) // A crash may have left it.
	err := unix.Linkat(dirs[0], base, dirs[2], linkFile, 0)
	if err == nil {
		err = unix.Renameat(dirs[2], linkFile, dirs[1], base)
	}
	if err != nil {
		return fmt.Errorf("cannot link %s: %w", name, err)
	}
	return nil
}

// setMark ignores errors, because some file systems have no extended attributes.
func setMark(path, mark, value string) {
	if value == "" || unix.Setxattr(path, mark, []byte(value), 0) != nil { // An outdated value must not stay.
		_ = unix.Removexattr(path, mark)
	}
}

func readMark(path, mark string) string {
	buf := make([]byte, attributeBytesMax)
	n, err := unix.Getxattr(path, mark, buf)
	if err != nil {
		return ""
	}
	return string(buf[:n])
}

func ownerOf(info os.FileInfo) (uid, gid int) {
	st := info.Sys().(*syscall.Stat_t)
	return int(st.Uid), int(st.Gid)
}

// mayWriteIn returns an error if the user may not create and delete the entries of a directory.
func mayWriteIn(dir string) error {
	return unix.Faccessat(unix.AT_FDCWD, dir, unix.W_OK|unix.X_OK, unix.AT_EACCESS)
}

func sameOwner(a, b os.FileInfo) bool {
	x, y := a.Sys().(*syscall.Stat_t), b.Sys().(*syscall.Stat_t)
	return x.Uid == y.Uid && x.Gid == y.Gid
}
