package cluster

import (
	"errors"
	"io"
	"io/fs"
	"strings"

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
	genesisFile = "genesis" // the accepted bootstrap proposal
	seenFile    = "peers"   // the log positions that peers have reported
	removedMark = "removed" // the server must join under a new id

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

// metaRecord is the name of the health record of the local meta group member.
const metaRecord = "meta"

// Owns reports whether a name in a data directory is that of something that servers, or the tools for them, keep there.
func Owns(name string) bool {
	if strings.HasPrefix(name, asidePrefix) {
		return true
	}
	switch strings.TrimSuffix(name, ".new") {
	case identityFile, genesisFile, copiesDir, "watchers", recoveryMark, walDir, walOld, metaDir, streamsDir, rocksDir, damagedDir, snapshotDir,
		ballastDir, removedMark, timelineFile, seenFile, "repair", "lock":
		return true
	}
	return false
}
