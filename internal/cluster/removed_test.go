package cluster

import (
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/storage/filelog"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// told is a Hooks that calls functions when streams start and stop.
type told struct {
	deaf
	started, stopped func(*Stream)
}

func (h told) StreamStarted(s *Stream) {
	if h.started != nil {
		h.started(s)
	}
}

func (h told) StreamStopped(s *Stream) {
	if h.stopped != nil {
		h.stopped(s)
	}
}

// onlyHas waits until a server has data of only one stream.
func onlyHas(t *testing.T, c *Cluster, name string) {
	t.Helper()
	s := waitStream(t, c, name)
	eventually(t, "nothing is left of the others", func() bool {
		names, err := c.stores.byKind[storeFile].Names()
		return err == nil && slices.Equal(names, []string{engineName(s.id, s.local.Load().id)}) && len(c.Log.Groups()) == 2
	})
}

// Power fails after a deletion is decided but before it is carried out, and the restarted server applies the deletion
// before it opens the stream.
func TestDeletedStreamLeavesNothingAfterCrash(t *testing.T) {
	synctest.Test(t, testDeletedStreamLeavesNothingAfterCrash)
}

func testDeletedStreamLeavesNothingAfterCrash(t *testing.T) {
	fs := vfs.NewCrashableMem()
	var after *vfs.MemFS
	c := start(t, Options{FS: fs, Name: "solo", Hooks: told{stopped: func(*Stream) { after = fs.CrashClone(vfs.CrashCloneCfg{}) }}})
	create(t, c, bucket("a", 1, api.FileStorage))
	create(t, c, bucket("b", 1, api.FileStorage))
	if err := deleteStream(t, c, "KV_b"); err != nil {
		t.Fatal(err)
	}
	c = start(t, Options{FS: after, Name: "solo", Hooks: told{started: func(s *Stream) {
		if c := s.c; s.Name() == "KV_a" {
			eventually(t, "the deletion is known", func() bool { return c.Meta().Stream(meta.Key{Account: "$G", Name: "KV_b"}) == nil })
		}
	}}})
	onlyHas(t, c, "KV_a")
}

// The server is stopped between two deletions that it has to carry out.
func TestDeletedStreamLeavesNothingAfterStop(t *testing.T) {
	synctest.Test(t, testDeletedStreamLeavesNothingAfterStop)
}

func testDeletedStreamLeavesNothingAfterStop(t *testing.T) {
	fs := vfs.NewMem()
	var c *Cluster
	stopping := make(chan struct{})
	c = start(t, Options{FS: fs, Name: "solo", Hooks: told{stopped: func(s *Stream) {
		if s.Name() != "KV_b" {
			return
		}
		eventually(t, "the other deletion is known", func() bool { return len(c.Meta().Streams("")) == 1 })
		close(stopping)
		<-c.Done()
	}}})
	for _, name := range []string{"a", "b", "c"} {
		create(t, c, bucket(name, 1, api.FileStorage))
	}
	for _, name := range []string{"KV_b", "KV_c"} {
		c.DeleteStream("$G", name, func(*meta.Stream, error) {})
	}
	<-stopping
	c.Close()
	onlyHas(t, start(t, Options{FS: fs, Name: "solo"}), "KV_a")
}

// Failing to delete a stream's files does not block a new stream of the same name. The deletion is retried.
func TestStreamIsMadeAgainWhileTheOldOneCannotBeRemoved(t *testing.T) {
	synctest.Test(t, testStreamIsMadeAgainWhileTheOldOneCannotBeRemoved)
}

func testStreamIsMadeAgainWhileTheOldOneCannotBeRemoved(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	c := start(t, Options{FS: fs, Name: "solo"})
	old := create(t, c, bucket("b", 1, api.FileStorage))
	dir := engineName(old.id, old.local.Load().id)
	fs.SetHook(func(op simfs.Op) error {
		if op.Writes() && strings.Contains(op.Path, dir) {
			return syscall.EIO
		}
		return nil
	})
	c.DeleteStream("$G", "KV_b", func(*meta.Stream, error) {})
	s := create(t, c, bucket("b", 1, api.FileStorage))
	if r, err := put(t, s, "$KV.b.k", "v"); err != nil || r.Seq != 1 {
		t.Fatal(r, err)
	}
	fs.SetHook(nil)
	onlyHas(t, c, "KV_b")
}

// Opening a stream is retried after the disk was full or unresponsive.
func TestStreamIsOpenedWhenTheDiskLetsIt(t *testing.T) {
	synctest.Test(t, testStreamIsOpenedWhenTheDiskLetsIt)
}

func testStreamIsOpenedWhenTheDiskLetsIt(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	c := start(t, Options{FS: fs, Name: "solo", repairEvery: 10 * time.Millisecond})
	fs.SetHook(func(op simfs.Op) error {
		if op.Writes() && strings.Contains(op.Path, "/"+host.StreamsDir+"/") {
			return syscall.ENOSPC
		}
		return nil
	})
	s := create(t, c, bucket("b", 1, api.FileStorage))
	if s.Healthy() == nil {
		t.Fatal("it was opened")
	}
	fs.SetHook(nil)
	eventually(t, "it serves", func() bool { return s.IsLeader() && s.serves(s.Assignment().Revision) })
	if r, err := put(t, s, "$KV.b.k", "v"); err != nil || r.Seq != 1 {
		t.Fatal(r, err)
	}
}

// Deleting a stream frees its memory, even right after a write.
func TestDeletedStreamGivesMemoryBack(t *testing.T) {
	synctest.Test(t, testDeletedStreamGivesMemoryBack)
}

func testDeletedStreamGivesMemoryBack(t *testing.T) {
	c := start(t, Options{Name: "solo"})
	for _, kind := range []api.StorageKind{api.MemoryStorage, api.FileStorage} {
		s := create(t, c, bucket("b", 1, kind))
		if _, err := put(t, s, "$KV.b.k", "v"); err != nil {
			t.Fatal(err)
		}
		machine := weak.Make(s.Machine())
		var held func() bool
		switch e := s.local.Load().engine.(type) {
		case *memory.Engine:
			w := weak.Make(e)
			held = func() bool { return w.Value() != nil }
		case *filelog.Engine:
			w := weak.Make(e)
			held = func() bool { return w.Value() != nil }
		}
		eventually(t, "maintenance has seen it", func() bool { return !s.touched.Load() })
		s = nil
		if err := deleteStream(t, c, "KV_b"); err != nil {
			t.Fatal(err)
		}
		eventually(t, "its state is let go of", func() bool {
			runtime.GC()
			return machine.Value() == nil && !held()
		})
	}
}

// Deleting a stream also removes it from all per-group bookkeeping.
func TestDeletedStreamIsForgotten(t *testing.T) { synctest.Test(t, testDeletedStreamIsForgotten) }

func testDeletedStreamIsForgotten(t *testing.T) {
	c := newTrio(t, 3)
	s := c.servers[0]
	st := create(t, s, bucket("b", 3, api.FileStorage))
	if s.checker.Member(st.id) == nil {
		t.Fatal("the checker does not know it")
	}
	s.snapshots.ended(memberOf{st.id, 1}, errStateLater)
	if err := deleteStream(t, s, "KV_b"); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the checker forgets it", func() bool { return s.checker.Member(st.id) == nil })
	eventually(t, "no note of a failed snapshot is left", func() bool {
		s.snapshots.mu.Lock()
		defer s.snapshots.mu.Unlock()
		return len(s.snapshots.failed) == 0
	})
}
