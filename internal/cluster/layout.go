package cluster

import (
	"errors"
	"io"
	"io/fs"

	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Entries of a data directory, besides the identity files. See docs/dev/data-files.md.
const (
	walDir      = "wal"
	metaDir     = "meta"
	streamsDir  = "streams"
	rocksDir    = "rocksdb"
	snapshotDir = "incoming"
	damagedDir  = "damaged" // health records and quarantined replicas
	ballastDir  = quota.BallastDir
	removedMark = "removed" // see bootstrapper.removed

	// Present only during a recovery.
	recoveryMark = "recovery"
	walFresh     = "wal.new"
	walOld       = "wal.old"
)

// removeFile removes a file if it exists.
func removeFile(fsys vfs.FS, path string) error {
	if err := fsys.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func readFile(fsys vfs.FS, path string) ([]byte, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(f)
}

// errRecovering is returned for a directory with an unfinished recovery.
var errRecovering = errors.New(`a recovery of this directory was interrupted: run "cleat cluster recover" again`)
