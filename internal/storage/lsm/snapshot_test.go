package lsm_test

import (
	"bytes"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/wait"
)

func snapshotOf(t *testing.T, messages uint64) *bytes.Buffer {
	t.Helper()
	s := mustOpen(t, simfs.New(1, simfs.Strict))
	defer mustClose(t, s)
	var snapshot bytes.Buffer
	if _, err := fill(t, s, "a", messages).WriteSnapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	return &snapshot
}

// A snapshot whose tables cannot be read must be refused while the engine still has its previous state.
func TestUnreadableSnapshotIsNotStaged(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	s := mustOpen(t, fs)
	defer mustClose(t, s)
	e, snapshot := fill(t, s, "a", 1), snapshotOf(t, 100)
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind == "read" && strings.HasSuffix(op.Path, ".sst") {
			return syscall.EIO
		}
		return nil
	})
	_, err := e.StageSnapshot(snapshot)
	fs.SetHook(nil)
	if err == nil {
		t.Fatal("the snapshot was staged")
	}
	if _, err := e.Load(1); err != nil || e.State().Msgs != 1 {
		t.Errorf("the engine has %d messages: %v", e.State().Msgs, err)
	}
}

// Maintenance checkpoints an engine without writes only if it has something to reclaim.
func TestReplacedStateIsReclaimed(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	s := mustOpen(t, fs)
	defer mustClose(t, s)
	e, neighbor := fill(t, s, "a", 1000), fill(t, s, "b", 100)
	if err := e.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	before, reader := lsm.TableBytes(e), e.Freeze()
	if err := e.InstallSnapshot(snapshotOf(t, 1001), nil); err != nil {
		t.Fatal(err)
	}
	if n := e.Reclaimable(); n != 0 {
		t.Errorf("%d bytes are reclaimable while they are being read", n)
	}
	reader.Release()

	var full atomic.Bool
	full.Store(true)
	fs.SetHook(func(op simfs.Op) error {
		if full.Load() && strings.Contains(op.Path, "FLOOR") {
			return syscall.ENOSPC
		}
		return nil
	})
	if err := e.Checkpoint(); err == nil {
		t.Error("the checkpoint has not failed")
	}
	full.Store(false)
	for _, e := range []storage.Engine{e, neighbor} {
		if n := e.Reclaimable(); n < before/2 {
			t.Fatalf("%d of %d bytes are reclaimable", n, before)
		}
	}
	if err := neighbor.Checkpoint(); err != nil || e.Reclaimable() != 0 {
		t.Fatalf("%d bytes are left: %v", e.Reclaimable(), err)
	}
	wait.True(t, "the tables shrink", func() bool { return lsm.TableBytes(e) < before*5/4 })
}
