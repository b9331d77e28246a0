//go:build unix

package disk

import (
	"os"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// OwnedLike is Private for a command that root runs on a service's files. New files and directories get the owner of
// the first of paths that root does not own, so that the service can still open them.
func OwnedLike(paths ...string) vfs.FS {
	for _, path := range paths {
		var st syscall.Stat_t
		if os.Geteuid() == 0 && syscall.Stat(path, &st) == nil && st.Uid != 0 {
			return private{FS: vfs.Default, uid: int(st.Uid), gid: int(st.Gid)}
		}
	}
	return Private
}
