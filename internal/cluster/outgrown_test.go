package cluster

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/sim/simfs"
)

func TestOutgrownFollowerIsRebuiltOnceTheBucketFits(t *testing.T) {
	for _, engine := range []string{"file", api.StorageRocksDB} {
		runInBubble(t, engine, func(t *testing.T) { testOutgrownFollower(t, engine) })
	}
}

func testOutgrownFollower(t *testing.T, engine string) {
	const diskBytes, valueBytes = 32 << 20, 256 << 10
	const values = diskBytes * 5 / 4 / valueBytes
	c, disk := prepareTrio(t, 3), simfs.New(1, simfs.Journal)
	disk.SetCapacity(diskBytes)
	other := &fillable{FS: simfs.New(2, simfs.Journal), ample: true}
	c.fs[1], c.fs[2] = other, disk
	c.startAll()
	cfg := bucket("b", 3, api.FileStorage)
	if engine != "file" {
		cfg.Metadata = map[string]string{api.MetadataStorage: engine}
	}
	s := create(t, c.servers[0], cfg)
	commit := func(i int, block, value []byte) {
		eventually(t, "a write", func() bool {
			r, err := s.commit(stream.AppendPublish(nil, fmt.Sprint("$KV.b.k", i), block, value))
			return err == nil && r.Err == nil
		})
	}
	value := make([]byte, valueBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	for i := range values {
		commit(i, nil, value)
		time.Sleep(200 * time.Millisecond)
	}
	small := waitStream(t, c.servers[2], "KV_b")
	outdated := small.Machine()
	remove := func(from, to int) {
		for i := from; i < to; i++ {
			commit(i, kv.Delete.Header(), nil)
		}
	}
	expectStalled := func(when string) {
		time.Sleep(10 * time.Second)
		if small.Machine() != outdated || !c.servers[2].DiskFull() {
			t.Fatalf("%s, the follower is rebuilt or has space", when)
		}
	}
	expectStalled("before any delete")
	remove(0, int(values-outdated.State().Msgs*7/8))
	expectStalled("while the smaller bucket does not fit")
	other.full.Store(true)
	time.Sleep(2 * time.Second)
	remove(0, values*7/8)
	expectStalled("while the other follower may fall behind too")

	other.full.Store(false)
	c.read(2, "KV_b", fmt.Sprint("$KV.b.k", values-1), string(value))
	c.settled("KV_b", 3)
	eventually(t, "free space", func() bool { return !c.servers[2].DiskFull() })
	if kept := treeBytes(disk, disk.PathJoin(c.servers[2].opts.Dir, host.DamagedDir)); kept > 0 {
		t.Errorf("%d bytes were quarantined", kept)
	}
}

func TestFollowerIsSparedOnlyByACurrentMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		a := c.replicated(3)
		leader := c.leaderOf("KV_b")
		s := waitStream(t, c.servers[leader], "KV_b")
		asker, _ := a.On(c.servers[(leader+1)%3].ServerID())
		other, _ := a.On(c.servers[(leader+2)%3].ServerID())
		eventually(t, "a current majority", func() bool { return s.currentWithout(asker.ID) })
		s.stateless.note(other.ID)
		if s.currentWithout(asker.ID) {
			t.Error("a replica without its state counts")
		}
		eventually(t, "a current majority", func() bool { return s.currentWithout(asker.ID) })
		c.servers[(leader+2)%3].Close()
		eventually(t, "no current majority", func() bool { return !s.currentWithout(asker.ID) })
	})
}
