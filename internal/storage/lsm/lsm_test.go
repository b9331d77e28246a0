package lsm_test

import (
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/lsm"
	"github.com/cleatkv/cleat/internal/storage/storagetest"
	"github.com/cleatkv/cleat/sim/simfs"
)

var kind = storagetest.Kind{Open: func(fs vfs.FS, dir string) (storage.Store, error) {
	return lsm.OpenStore(fs, dir, lsm.WithMemTable(64<<10), lsm.WithCache(1<<20), lsm.WithReport(func(string) {}))
}}

// deep has several levels with a few MiB.
var deep = storagetest.Kind{Open: func(fs vfs.FS, dir string) (storage.Store, error) {
	return lsm.OpenStore(fs, dir, lsm.WithMemTable(1<<20), lsm.WithCache(4<<20), lsm.WithBaseLevel(256<<10))
}}

func TestEngineConformance(t *testing.T)        { storagetest.Conformance(t, kind) }
func TestEngineMetamorphic(t *testing.T)        { storagetest.Metamorphic(t, kind, 3, 300) }
func TestEngineUnreadableReported(t *testing.T) { storagetest.UnreadableReported(t, kind) }
func TestEngineCrashPrefix(t *testing.T)        { storagetest.CrashPrefix(t, kind, 3, 40) }

func TestEngineCorruptBlockReported(t *testing.T) {
	k := kind
	k.Damage = func(path string) storagetest.Damage {
		switch name := path[strings.LastIndexByte(path, '/')+1:]; {
		case strings.HasSuffix(name, ".sst"):
			return storagetest.Damage{Every: 60}
		case strings.HasPrefix(name, "MANIFEST"), strings.HasPrefix(name, "marker.manifest"):
			return storagetest.Damage{Every: 4, Unnoticed: true}
		case name == "FLOOR":
			return storagetest.Damage{Every: 1}
		}
		return storagetest.Damage{}
	}
	storagetest.CorruptBlockReported(t, k)
}

// The same over encrypted files.
func TestEncrypted(t *testing.T) {
	k := storagetest.Encrypted(kind)
	t.Run("Metamorphic", func(t *testing.T) { storagetest.Metamorphic(t, k, 2, 300) })
	t.Run("CrashPrefix", func(t *testing.T) { storagetest.CrashPrefix(t, k, 3, 40) })
	t.Run("Concurrent", func(t *testing.T) { storagetest.Concurrent(t, k, 1000) })
	t.Run("DurableAppliedNeverAhead", func(t *testing.T) { storagetest.DurableAppliedNeverAhead(t, k, 80) })
}

func TestEngineErrorEveryOp(t *testing.T) {
	k := kind
	k.Fails = func(op simfs.Op) bool {
		return strings.HasSuffix(op.Path, ".sst") || strings.Contains(op.Path, "FLOOR")
	}
	storagetest.ErrorEveryOp(t, k, 60)
}

func TestEngineConcurrent(t *testing.T)           { storagetest.Concurrent(t, kind, 1000) }
func TestEngineDropAtomic(t *testing.T)           { storagetest.DropAtomic(t, kind) }
func TestEngineScrubFindsDamage(t *testing.T)     { storagetest.ScrubFindsDamage(t, kind) }
func TestEngineSnapshotIngestAtomic(t *testing.T) { storagetest.SnapshotIngestAtomic(t, kind) }

func TestSweepRemovesValues(t *testing.T) { storagetest.SweepRemovesValues(t, kind) }
func TestSweepRemovesStates(t *testing.T) { storagetest.SweepRemovesStates(t, kind) }
func TestSweepResumes(t *testing.T)       { storagetest.SweepResumes(t, deep) }
func TestSweepBesideReaders(t *testing.T) { storagetest.SweepBesideReaders(t, deep) }
func TestSweepWaits(t *testing.T)         { storagetest.SweepWaits(t, kind) }

func TestEngineDurableAppliedNeverAhead(t *testing.T) {
	storagetest.DurableAppliedNeverAhead(t, kind, 80)
}

func FuzzEngineOps(f *testing.F) { storagetest.FuzzOps(f, kind) }
