// Package durable has what all who keep files need to do in the same way: names that are still there after a power cut,
// small files that are replaced whole, and the checksum of everything on the disk and between servers.
package durable

import (
	"errors"
	"hash/crc32"
	"io/fs"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Castagnoli is the polynomial of all checksums here: CRC-32C, for which processors have an instruction.
var Castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Sum is the checksum of b.
func Sum(b []byte) uint32 { return crc32.Checksum(b, Castagnoli) }

// SyncDir makes the names in a directory durable: those of new files, and that others are gone.
func SyncDir(disk vfs.FS, dir string) error {
	d, err := disk.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// MakeDir makes a directory and those above it. An entry is durable only when the directory that it stands in was synced,
// so each of them is.
func MakeDir(disk vfs.FS, dir string) error {
	if _, err := disk.Stat(dir); err == nil || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	parent := disk.PathDir(dir)
	if parent != dir {
		if err := MakeDir(disk, parent); err != nil {
			return err
		}
	}
	if err := disk.MkdirAll(dir, 0o750); err != nil {
		return err
	}
	err := SyncDir(disk, parent)
	if err != nil {
		_ = disk.Remove(dir) // Else the next try would find it, and sync nothing.
	}
	return err
}

// Replace makes a file have the content, durably, or leaves it as it was. What a crash leaves on the way stands beside it, under
// the same name with the suffix.
func Replace(disk vfs.FS, path, suffix string, content []byte) error {
	temporary := path + suffix
	f, err := disk.Create(temporary, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(slices.Clone(content)) // A file system may do what it likes with what it is given.
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := disk.Rename(temporary, path); err != nil {
		return err
	}
	return SyncDir(disk, disk.PathDir(path))
}
