package host

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// belongings lists what a directory holds that belongs to one server, the files that say who it is last: until all else
// is put aside they show that something is left to be. doubt is why the disk could not say it of some of them.
func belongings(fsys vfs.FS, dir string) (names []string, doubt, err error) {
	for _, name := range []string{
		WALDir, WALFresh, WALOld, MetaDir, StreamsDir, RocksDir, DamagedDir, SnapshotDir, SweepFile, CopiesDir, GenesisFile, IdentityFile, RemovedMark,
	} {
		path := filepath.Join(dir, name)
		info, err := fsys.Stat(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err == nil && info.IsDir() {
			var inside []string
			inside, err = fsys.List(path)
			if err == nil && len(inside) == 0 {
				continue
			}
		}
		if err != nil && !durable.Unreadable(err) {
			return nil, nil, err
		}
		doubt = errors.Join(doubt, err)
		names = append(names, name)
	}
	return names, doubt, nil
}

// The directory in which PutAllAside keeps a server's previous data.
const (
	asidePrefix = "identity-lost-"
	asideFormat = asidePrefix + "20060102T150405Z"
)

// PutAllAside quarantines the contents of the data directory, so that the server can start under a new identity. If it
// is interrupted, the next call moves the rest into another directory.
func (h *Host) PutAllAside(reason error) error {
	fsys, dir := h.Options.FS, h.Options.Dir
	names, _, err := belongings(fsys, dir)
	if err != nil || len(names) == 0 {
		return err
	}
	first := filepath.Join(dir, time.Now().UTC().Format(asideFormat))
	aside := first
	for n := 2; ; n++ {
		if _, err := fsys.Stat(aside); err != nil {
			break // It is free, or the next step says why nothing can be done.
		}
		aside = fmt.Sprintf("%s-%d", first, n)
	}
	if err := durable.MakeDir(fsys, aside); err != nil {
		return fmt.Errorf("create the quarantine directory: %w", err)
	}
	for _, name := range names {
		if err := fsys.Rename(filepath.Join(dir, name), filepath.Join(aside, name)); err != nil {
			return fmt.Errorf("quarantine the server's previous data: %w", err)
		}
		// In this order on the disk, too.
		if err := errors.Join(durable.SyncDir(fsys, aside), durable.SyncDir(fsys, dir)); err != nil {
			return err
		}
	}
	h.Options.Logger.Warn("Joining the cluster as a new server; previous data is quarantined until an operator removes it", "dir", aside, "reason", reason)
	return nil
}
