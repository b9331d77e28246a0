package host

import (
	"errors"
	"io"
	"io/fs"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cluster/losses"
)

// Entries of a data directory, besides the identity files. See docs/dev/data-files.md.
const (
	WALDir      = "wal"
	MetaDir     = "meta"
	StreamsDir  = "streams"
	RocksDir    = "rocksdb"
	SnapshotDir = "incoming"
	DamagedDir  = "damaged" // health records and quarantined replicas
	GenesisFile = "genesis" // the accepted bootstrap proposal
	SeenFile    = "peers"   // the log positions that peers have reported
	SweepFile   = "sweeps"  // the replicas whose purged values may still be on disk, and the budget for sweeping them
	RemovedMark = "removed" // the server must join under a new id

	// Present only during a recovery.
	RecoveryMark = "recovery"
	WALFresh     = "wal.new"
	WALOld       = "wal.old"
)

// RemoveFile removes a file if it exists.
func RemoveFile(fsys vfs.FS, path string) error {
	if err := fsys.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// ReadFile returns the contents of a file.
func ReadFile(fsys vfs.FS, path string) ([]byte, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(f)
}

// ErrRecovering is returned for a directory with an unfinished recovery.
var ErrRecovering = errors.New(`a recovery of this directory was interrupted: run "cleat cluster recover" again`)

// MetaRecord is the name of the health record of the local meta group member.
const MetaRecord = "meta"

// Owns reports whether a name in a data directory is that of something that servers, or the tools for them, keep there.
func Owns(name string) bool {
	if strings.HasPrefix(name, asidePrefix) {
		return true
	}
	switch strings.TrimSuffix(name, ".new") {
	case IdentityFile, GenesisFile, CopiesDir, "watchers", RecoveryMark, WALDir, WALOld, MetaDir, StreamsDir, RocksDir, DamagedDir, SnapshotDir,
		RemovedMark, timelineFile, SeenFile, SweepFile, losses.File, "repair", "lock":
		return true
	}
	return false
}
