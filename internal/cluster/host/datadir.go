package host

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// errDirGone means that the running server's files can no longer be found under its data directory.
var errDirGone = errors.New("the data directory was deleted, moved or replaced")

const (
	dirCheckEvery  = 250 * time.Millisecond
	linkCheckEvery = 2 * time.Millisecond // keeps the system call off most syncs of a busy log
)

// DirWatch stops a server whose data directory has vanished. Writes and fsyncs to open files would still succeed, but
// the acknowledged data would be missing after a restart.
type DirWatch struct {
	host *Host
	gone atomic.Bool

	// The writer of the log owns these.
	checked time.Time
	counted bool // the file system counts links
}

// NewDirWatch returns a watch of the data directory of h.
func NewDirWatch(h *Host) *DirWatch { return &DirWatch{host: h} }

// CheckSynced returns errDirGone if the log segment or the data directory has been deleted. It runs after each fsync of
// the log, before the writes are acknowledged; see wal.Options.CheckSynced.
func (d *DirWatch) CheckSynced(segment vfs.File) error {
	if now := time.Now(); now.Sub(d.checked) >= linkCheckEvery {
		d.checked = now
		linked := isLinked(segment)
		if d.counted && !linked {
			d.gone.Store(true)
		}
		d.counted = d.counted || linked
	}
	if d.gone.Load() {
		return errDirGone
	}
	return nil
}

// LogFailed stops the server because of an error of the log.
func (d *DirWatch) LogFailed(err error) {
	if errors.Is(err, errDirGone) {
		d.stop(filepath.Join(d.host.Options.Dir, WALDir))
		return
	}
	d.host.DiskFailed(err)
}

// Run periodically checks that the log, meta and streams directories still exist. Unlike the link count check in
// CheckSynced, this also detects a renamed directory.
func (d *DirWatch) Run() {
	ticker := time.NewTicker(dirCheckEvery)
	defer ticker.Stop()
	var logInode uint64
	for {
		for _, name := range []string{WALDir, MetaDir, StreamsDir} {
			path := filepath.Join(d.host.Options.Dir, name)
			info, err := d.host.Options.FS.Stat(path)
			replaced := false
			// Detect a replaced directory by its inode number. Only the log's directory is checked, because some file
			// systems keep the number stable only while files in the directory are open.
			if err == nil && name == WALDir {
				was := logInode
				logInode = inodeOf(info)
				replaced = was != 0 && was != logInode
			}
			if replaced || errors.Is(err, fs.ErrNotExist) {
				d.stop(path)
				return
			}
		}
		select {
		case <-d.host.Ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

func (d *DirWatch) stop(path string) {
	d.gone.Store(true)
	d.host.Fail(fmt.Errorf("%w while the server was running (%s): no more writes are acknowledged; put the directory back or restore a backup, then start the server again",
		errDirGone, path))
}
