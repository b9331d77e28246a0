package export

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// isMountPoint also detects a bind mount, which has the device of its parent. Before Linux 5.8 it returns false.
func isMountPoint(path string) bool {
	var st unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, 0, &st) == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// mount is a line of /proc/PID/mountinfo: the directory root of a device's file system is visible at point.
type mount struct{ id, parent, device, root, point string }

// coversItself reports whether a mount hides its own source, as one for systemd's ReadWritePaths= does. Its process
// follows an exchange, because the mount moves away with the old directory. Equal paths do not suffice, because a
// container has another file system underneath.
func (m mount) coversItself(table []mount) bool {
	return slices.ContainsFunc(table, func(parent mount) bool {
		rest, ok := below(parent.point, m.point)
		return ok && parent.id == m.parent && parent.id != m.id && parent.device == m.device && filepath.Join(parent.root, rest) == m.root
	})
}

var unescapeMount = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// mountsOf returns nothing for a process that has ended or is hidden.
func mountsOf(process string) (mounts []mount) {
	table, _ := os.ReadFile(filepath.Join(process, "mountinfo"))
	for line := range strings.Lines(string(table)) {
		if f := strings.Split(line, " "); len(f) > 4 {
			mounts = append(mounts, mount{f[0], f[1], f[2], unescapeMount.Replace(f[3]), unescapeMount.Replace(f[4])})
		}
	}
	return mounts
}

// mountedElsewhere describes a mount of dir, or of anything below it, in a process that this one can see. It returns ""
// if there is none, apart from mounts that cover themselves.
func mountedElsewhere(dir string) string {
	var home mount
	var source string // the path of dir in its file system
	for _, m := range mountsOf("/proc/self") {
		if rest, ok := below(m.point, dir); ok && len(m.point) >= len(home.point) {
			home, source = m, filepath.Join(m.root, rest)
		}
	}
	processes, _ := filepath.Glob("/proc/[0-9]*") // The pattern is valid.
	seen := map[string]bool{}
	for _, process := range processes {
		if namespace, err := os.Readlink(process + "/ns/mnt"); err == nil {
			if seen[namespace] {
				continue
			}
			seen[namespace] = true
		}
		table := mountsOf(process)
		for _, m := range table {
			_, ok := below(source, m.root)
			if ok && m.device == home.device && !strings.HasSuffix(m.root, "//deleted") && !m.coversItself(table) {
				return fmt.Sprintf("%q in process %s", m.point, filepath.Base(process))
			}
		}
	}
	return ""
}
