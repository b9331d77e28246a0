package host

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

// newClusterMark lets a server with Route.ExplicitBootstrap form a cluster. The file is empty, so creating it needs no
// encryption key.
const newClusterMark = "new-cluster"

// PrepareNewCluster marks a data directory for a new cluster. The server may already be running and waiting for that.
func PrepareNewCluster(fsys vfs.FS, dir string) error {
	for _, name := range []string{WALDir, MetaDir, StreamsDir} {
		if _, err := fsys.Stat(filepath.Join(dir, name)); err == nil {
			return fmt.Errorf("%s already holds a cluster's data; omit --new-cluster to continue with it, or move the data away", dir)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return MarkNewCluster(fsys, dir)
}

// MarkNewCluster is PrepareNewCluster for a caller that has checked the directory itself.
func MarkNewCluster(fsys vfs.FS, dir string) error {
	if err := durable.MakeDir(fsys, dir); err != nil {
		return err
	}
	f, err := fsys.Create(filepath.Join(dir, newClusterMark), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), durable.SyncDir(fsys, dir))
}

// MayBootstrap reports whether this server may be an initial member of a new cluster.
func (o *Options) MayBootstrap() bool { return !o.Route.ExplicitBootstrap || o.prepared() }

func (o *Options) prepared() bool {
	_, err := o.FS.Stat(filepath.Join(o.Dir, newClusterMark))
	return err == nil
}

// ConsumeNewClusterMark removes the mark. A member calls it at every start, in case it crashed just after joining.
func (o *Options) ConsumeNewClusterMark() error {
	if !o.prepared() {
		return nil
	}
	return errors.Join(RemoveFile(o.FS, filepath.Join(o.Dir, newClusterMark)), durable.SyncDir(o.FS, o.Dir))
}
