package lsm_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/sim/simfs"
)

// A flush on a full disk is retried a few times a second, and completes soon after space is freed.
func TestFlushBacksOffOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { testFlushOnFullDisk(t, "create", ".sst") })
}

// On a copy-on-write file system, a table may fit although the append to the manifest does not.
func TestManifestWaitsOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { testFlushOnFullDisk(t, "write", "MANIFEST") })
}

func testFlushOnFullDisk(t *testing.T, kind, file string) {
	fs := simfs.New(1, simfs.Strict)
	s, err := lsm.OpenStore(fs, "db", lsm.WithCache(1<<20), lsm.WithMemTable(1<<20), lsm.WithReport(func(string) {}))
	if err != nil {
		t.Fatal(err)
	}
	e, err := s.Open("e", storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	const fullFor, attemptsMax = 10 * time.Second, 40
	var attempts atomic.Int64
	start := time.Now()
	fs.SetHook(func(op simfs.Op) error {
		// A busy loop would stop the fake clock, so the number of attempts also ends the outage.
		if op.Kind == kind && strings.Contains(op.Path, file) && time.Since(start) < fullFor && attempts.Add(1) <= attemptsMax {
			return syscall.ENOSPC
		}
		return nil
	})
	tx := e.Begin()
	err = tx.Append(storage.Message{Seq: 1, Time: 1, Subject: "s", Data: []byte("v")})
	if err = errors.Join(err, tx.Commit(storage.Applied{Index: 1, Term: 1}), e.Checkpoint()); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(start); attempts.Load() > attemptsMax || took < fullFor || took > fullFor+time.Second {
		t.Errorf("the checkpoint took %s and %d attempts", took, attempts.Load())
	}
	if err := errors.Join(e.Close(), s.Close()); err != nil {
		t.Fatal(err)
	}
}
