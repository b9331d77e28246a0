package filelog_test

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
)

// writeBackFS reports the calls of SyncTo on block files.
type writeBackFS struct {
	vfs.FS
	syncTo func(length int64) error
}

func (fs writeBackFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.OpenReadWrite(name, category, opts...)
	if err != nil || !strings.HasPrefix(fs.PathBase(name), "block-") {
		return f, err
	}
	return writeBackFile{f, fs.syncTo}, nil
}

type writeBackFile struct {
	vfs.File
	syncTo func(length int64) error
}

func (f writeBackFile) SyncTo(length int64) (bool, error) { return false, f.syncTo(length) }

func appendValue(t *testing.T, e storage.Engine, size int) {
	t.Helper()
	tx := e.Begin()
	seq := tx.State().LastSeq + 1
	if err := tx.Append(storage.Message{Seq: seq, Time: int64(seq), Subject: "k", Data: make([]byte, size)}); err != nil {
		t.Fatal(err)
	}
	if err := tx.Commit(storage.Applied{Index: e.Applied().Index + 1}); err != nil {
		t.Fatal(err)
	}
}

func TestCheckpointWritesBackInSteps(t *testing.T) {
	var steps []int64
	e := open(t, writeBackFS{vfs.NewMem(), func(length int64) error { steps = append(steps, length); return nil }})
	defer e.Close()
	appendValue(t, e, 100)
	if err := e.Checkpoint(); err != nil || len(steps) > 0 {
		t.Fatalf("a small checkpoint wrote back in steps %v: %v", steps, err)
	}
	appendValue(t, e, 3<<20+100)
	if err := e.Checkpoint(); err != nil || len(steps) != 3 || steps[2]-steps[0] != 2<<20 {
		t.Fatalf("a checkpoint of 3 MiB wrote back in steps %v: %v", steps, err)
	}
}

// The fsync that follows a failed write-back succeeds on Linux, although the data is lost.
func TestFailedWriteBackIsFinal(t *testing.T) {
	failure := error(syscall.EIO)
	e := open(t, writeBackFS{vfs.NewMem(), func(int64) error { return failure }})
	defer e.Close()
	appendValue(t, e, 3<<20)
	for range 2 {
		if err := e.Checkpoint(); !errors.Is(err, syscall.EIO) || e.Durable().Index != 0 {
			t.Fatalf("the checkpoint returned %v, and entry %d counts as durable", err, e.Durable().Index)
		}
		failure = nil
	}
}
