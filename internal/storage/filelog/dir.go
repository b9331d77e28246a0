package filelog

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/errors/oserror"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// dir is the directory of one engine.
type dir struct {
	fs     vfs.FS
	root   string
	id     uint32        // CRC32C of the engine's name, in every file
	last   atomic.Uint32 // file number given out last
	broken atomic.Pointer[error]

	rewritten atomic.Int64 // bytes written to index files, and by compactions and sweeps

	// owned guards released, and is held while discard removes a file.
	owned    sync.Mutex
	released bool
}

func newDir(fs vfs.FS, root, name string) *dir {
	return &dir{
		fs:   fs,
		root: fs.PathJoin(root, name),
		id:   durable.Sum([]byte(name)),
	}
}

// name returns the engine's name.
func (d *dir) name() string { return d.fs.PathBase(d.root) }

func (d *dir) path(name string) string { return d.fs.PathJoin(d.root, name) }

func (d *dir) blockPath(number uint32) string { return d.path(blockName(number)) }

func blockName(number uint32) string { return fmt.Sprintf("block-%08d", number) }
func indexName(number uint32) string { return fmt.Sprintf("index-%08d", number) }

// number gives out a file number that no file of this directory has had.
func (d *dir) number() uint32 { return d.last.Add(1) }

// synced remembers that a sync failed, as the engine can then no longer be trusted: what was to be
// made durable may be gone from memory and not be on disk, and a second try may succeed wrongly.
func (d *dir) synced(err error) error {
	if err != nil {
		d.broken.CompareAndSwap(nil, &err)
	}
	return err
}

// failed is the error of the first sync that failed.
func (d *dir) failed() error {
	if err := d.broken.Load(); err != nil {
		return fmt.Errorf("storage: %s: an earlier sync failed: %w", d.root, *err)
	}
	return nil
}

// sync makes the names in the directory durable.
func (d *dir) sync() error {
	if err := d.synced(durable.SyncDir(d.fs, d.root)); err != nil {
		return fmt.Errorf("storage: sync directory %s: %w", d.root, err)
	}
	return nil
}

func isNotExist(err error) bool {
	return err != nil && (oserror.IsNotExist(err) || errors.Is(err, fs.ErrNotExist))
}

// list returns the names in the directory, sorted.
func (d *dir) list() ([]string, error) { return list(d.fs, d.root) }

func list(disk vfs.FS, root string) ([]string, error) {
	names, err := disk.List(root)
	if err != nil {
		return nil, fmt.Errorf("storage: list %s: %w", root, err)
	}
	slices.Sort(names)
	return names, nil
}

func (d *dir) remove(name string) error {
	if err := d.fs.Remove(d.path(name)); err != nil {
		return fmt.Errorf("storage: remove %s: %w", d.path(name), err)
	}
	return nil
}

// discard removes a file that is no longer needed, unless the directory was released. A slow reader may be the last user
// of a block after the engine has closed, and by then the name may belong to a new engine's block.
func (d *dir) discard(name string) {
	d.owned.Lock()
	defer d.owned.Unlock()
	if !d.released {
		_ = d.remove(name) // If this fails, the next open removes the file.
	}
}

// release ends the engine's ownership of the directory.
func (d *dir) release() {
	d.owned.Lock()
	defer d.owned.Unlock()
	d.released = true
}
