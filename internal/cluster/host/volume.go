package host

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

// HoldsData reports whether a data directory has anything that a server stores after it has joined a cluster, even if
// that is damaged or quarantined. It needs neither the lock nor the encryption key.
func HoldsData(fsys vfs.FS, dir string) (bool, error) {
	names, err := fsys.List(dir)
	data := []string{WALDir, WALOld, WALFresh, MetaDir, StreamsDir, RocksDir}
	return slices.ContainsFunc(names, func(name string) bool {
		return slices.Contains(data, name) || strings.HasPrefix(name, asidePrefix)
	}), err
}

// SaveDir makes a durable copy of a stopped server's data directory, in one that is new or empty. Both paths are
// absolute. Encrypted files are copied as they are.
func SaveDir(fsys vfs.FS, dir, to string) error {
	if rel, err := filepath.Rel(dir, to); err == nil && filepath.IsLocal(rel) {
		return fmt.Errorf("%s is inside the data directory", to)
	}
	if holds, err := HoldsData(fsys, dir); !holds {
		return errors.Join(fmt.Errorf("%s has no server's data", dir), err)
	}
	lock, err := fsys.Lock(filepath.Join(dir, "lock"))
	if err != nil {
		return fmt.Errorf("%s is in use: stop the server first (%w)", dir, err)
	}
	return errors.Join(copyDir(fsys, dir, to), lock.Close())
}

func copyDir(fsys vfs.FS, dir, to string) error {
	if err := durable.MakeDir(fsys, to); err != nil {
		return err
	}
	if existing, err := listData(fsys, to); err != nil {
		return err
	} else if len(existing) > 0 {
		return fmt.Errorf("%s is not empty", to)
	}
	names, err := listData(fsys, dir)
	if err != nil {
		return err
	}
	for _, name := range names {
		source, target := filepath.Join(dir, name), filepath.Join(to, name)
		info, err := fsys.Stat(source)
		if err != nil {
			return err
		}
		if info.IsDir() {
			err = copyDir(fsys, source, target)
		} else {
			err = vfs.Copy(fsys, source, target) // It syncs the file.
		}
		if err != nil {
			return err
		}
	}
	return durable.SyncDir(fsys, to)
}

// listData omits a volume's lost+found, which belongs to root, and the lock file, because closing that releases the lock.
func listData(fsys vfs.FS, dir string) ([]string, error) {
	names, err := fsys.List(dir)
	return slices.DeleteFunc(names, func(name string) bool { return name == "lost+found" || name == "lock" }), err
}
