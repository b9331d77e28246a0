package lsm

import (
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Pebble retries a failed flush or compaction immediately, so a full disk or a bad sector would keep a processor busy
// and flood the log.
const (
	immediateRetries = 4 // a transient error costs no delay
	retryDelayMin    = 10 * time.Millisecond
	retryDelayMax    = 500 * time.Millisecond // also bounds how long closing the database waits for a retry
)

// backoff counts the consecutive failures of one kind of background job.
type backoff struct{ failures atomic.Int64 }

// note records the outcome of a flush or compaction. Pebble's "empty table" error only means that a flush had nothing
// to write, so it counts as a success. It is matched by text because it is unexported.
func (b *backoff) note(err error) {
	if err == nil || err.Error() == "pebble: empty table" {
		b.failures.Store(0)
	} else {
		b.failures.Add(1)
	}
}

func (b *backoff) delay() time.Duration {
	n := b.failures.Load() - immediateRetries
	if n <= 0 {
		return 0
	}
	return min(retryDelayMin<<min(n-1, 16), retryDelayMax)
}

// retries tracks flushes and compactions separately, because a small flush may fit where a compaction does not.
type retries struct{ flush, compaction backoff }

// backoffFS delays a flush or compaction that keeps failing, at the point where the job creates its output table.
// Pebble holds no lock at that point, unlike in its event listeners, so reads and commits continue during the delay.
type backoffFS struct {
	vfs.FS
	retries *retries
}

// Create implements vfs.FS.
func (fs backoffFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(name, ".sst") {
		b := &fs.retries.compaction
		if category == flushCategory {
			b = &fs.retries.flush
		}
		time.Sleep(b.delay())
	}
	return fs.FS.Create(name, category)
}

// Open implements vfs.FS. A compaction whose input is unreadable fails before it creates a table, so it is delayed at
// the failure instead. Reads that succeed are never delayed.
func (fs backoffFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	switch {
	case !strings.HasSuffix(name, ".sst"):
		return f, err
	case err != nil:
		time.Sleep(fs.retries.compaction.delay())
		return nil, err
	}
	return backoffTable{f, &fs.retries.compaction}, nil
}

// backoffTable is a table that is open for reading; see backoffFS.Open.
type backoffTable struct {
	vfs.File
	compaction *backoff
}

// ReadAt implements vfs.File.
func (f backoffTable) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		time.Sleep(f.compaction.delay())
	}
	return n, err
}

const flushCategory vfs.DiskWriteCategory = "pebble-memtable-flush"

// Unwrap implements vfs.FS.
func (fs backoffFS) Unwrap() vfs.FS { return fs.FS }
