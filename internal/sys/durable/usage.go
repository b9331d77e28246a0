package durable

import "github.com/cockroachdb/pebble/v2/vfs"

// Usage measures the file system of dir. ok is false if its size is unknown: the call failed, or it reported a size of 0,
// as ramfs and some FUSE file systems do.
func Usage(disk vfs.FS, dir string) (usage vfs.DiskUsage, ok bool) {
	usage, err := disk.GetDiskUsage(dir)
	return usage, err == nil && usage.TotalBytes > 0
}
