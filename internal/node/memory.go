package node

import (
	"io/fs"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

// offerDisk lets uploads and transactions that exceed their shares of memory use the data directory. A simulated server
// has none on the real disk.
func (n *node) offerDisk() {
	if n.world.FS != nil {
		return
	}
	n.broker.Uploads.Disk.UseDir(n.data.path, func() int64 {
		usage, _ := durable.Usage(vfs.Default, n.data.path) // A file system of unknown size, such as ramfs, offers nothing.
		return int64(usage.AvailBytes)
	})
}

// memoryBytes is the memory that this process may use: that of the machine, or of its control group
// if that is less; 0 if it is not known.
func memoryBytes(root fs.FS) (bytes int64) {
	if b, err := fs.ReadFile(root, "proc/meminfo"); err == nil {
		if _, rest, ok := strings.Cut(string(b), "MemTotal:"); ok {
			if f := strings.Fields(rest); len(f) > 0 {
				kib, _ := strconv.ParseInt(f[0], 10, 64)
				bytes = kib << 10
			}
		}
	}
	if b, err := fs.ReadFile(root, "sys/fs/cgroup/memory.max"); err == nil {
		if n, err := strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64); err == nil && n < bytes {
			bytes = n
		}
	}
	return bytes
}
