package cluster

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/sim/simfs"
)

// fillable is a disk that another program can fill.
type fillable struct {
	vfs.FS
	full  atomic.Bool
	ample bool // otherwise it is small even when empty
}

func (f *fillable) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	if f.full.Load() {
		return vfs.DiskUsage{TotalBytes: 8 << 20, AvailBytes: 1 << 20}, nil
	}
	if f.ample {
		return f.FS.GetDiskUsage(dir)
	}
	return vfs.DiskUsage{TotalBytes: 8 << 20, AvailBytes: 8 << 20}, nil
}

// sizeless is a file system that reports a size of 0, like ramfs.
type sizeless struct{ vfs.FS }

func (sizeless) GetDiskUsage(string) (vfs.DiskUsage, error) { return vfs.DiskUsage{}, nil }

func TestDiskOfSizeZeroIsOfUnknownSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t, Options{FS: sizeless{vfs.NewMem()}, Name: "solo"})
		s := create(t, c, bucket("b", 1, api.FileStorage))
		time.Sleep(5 * time.Second)
		_, err := put(t, s, "$KV.b.k", "v")
		if _, known := c.Room(); err != nil || known || c.DiskFull() || c.Log.Crowded() {
			t.Errorf("put: %v; room known: %t; full: %t; log crowded: %t", err, known, c.DiskFull(), c.Log.Crowded())
		}
	})
}

func TestFullLeaderTransfersLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		disks := make([]*fillable, 3)
		for i := range disks {
			disks[i] = &fillable{FS: c.fs[i]}
			c.fs[i] = disks[i]
		}
		c.more = func(o *Options) { o.balanceAfter = time.Second }
		c.startAll()
		c.replicated(3)
		first := c.leaderOf("KV_b")
		time.Sleep(10 * time.Second) // The group is quiesced.
		disks[first].full.Store(true)
		time.Sleep(2 * time.Second)
		second := c.leaderOf("KV_b")
		if second == first || !c.servers[first].DiskFull() {
			t.Fatal("the server with the full disk still leads")
		}
		for i := range c.servers {
			c.putAnywhere(i, "KV_b", "$KV.b.k", "v")
		}

		// Without a majority that has space, writes are refused and leadership stays where it is.
		disks[second].full.Store(true)
		time.Sleep(2 * time.Second)
		s := c.servers[second].Stream("$G", "KV_b")
		term := s.Term()
		time.Sleep(10 * time.Second)
		if _, err := put(t, s, "$KV.b.k", "v"); !errors.Is(err, ErrNoSpace) || term == 0 || s.Term() != term {
			t.Errorf("put: %v; term %d, then %d", err, term, s.Term())
		}

		// That also holds if only the leader has space.
		for i := range disks {
			disks[i].full.Store(i != second)
		}
		time.Sleep(2 * time.Second)
		if _, err := put(t, s, "$KV.b.k", "v"); !errors.Is(err, ErrNoSpace) || s.Term() != term {
			t.Errorf("put with two full followers: %v", err)
		}
	})
}

// A follower accepts no more entries than it can checkpoint, even if its leader has room for more and sends them at once.
func TestFollowerDoesNotFillItsDiskWithLogEntries(t *testing.T) {
	for _, behind := range []string{"down", "stalled"} {
		t.Run(behind, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testFollowerCatchesUpOnSmallDisk(t, behind) })
		})
	}
}

func testFollowerCatchesUpOnSmallDisk(t *testing.T, behind string) {
	const diskBytes, valueBytes = 24 << 20, 256 << 10
	c, disk := prepareTrio(t, 3), simfs.New(1, simfs.Journal)
	disk.SetCapacity(diskBytes)
	c.fs[2] = disk
	c.startAll()
	c.replicated(3)
	c.servers[2].Close() // Another server leads from now on.
	c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
	if behind == "stalled" {
		c.start(2)
		c.settled("KV_b", 3)
	}
	var tight atomic.Bool
	resumed := make(chan struct{})
	disk.SetHook(func(op simfs.Op) error {
		if op.Kind == "sync-data" && strings.HasSuffix(op.Path, ".wal") {
			<-resumed
		}
		if du, _ := disk.GetDiskUsage(""); du.AvailBytes < diskBytes/5 {
			tight.Store(true)
		}
		return nil
	})
	var last string
	for i := range diskBytes * 3 / 4 / valueBytes {
		last = fmt.Sprint(i, strings.Repeat("v", valueBytes))
		if r := c.putAnywhere(0, "KV_b", "$KV.b.k", last); r.Err != nil {
			t.Error(r.Err)
		}
		time.Sleep(50 * time.Millisecond)
	}
	close(resumed)
	if behind == "down" {
		c.start(2)
		c.formed(2)
	}
	s := waitStream(t, c.servers[2], "KV_b")
	eventually(t, "the follower has caught up", func() bool {
		got, err := get(t, s, "$KV.b.k")
		return err == nil && got == last
	})
	if tight.Load() {
		t.Error("the follower used the space that is kept free for checkpoints")
	}
}

// A follower whose disk is too small for a bucket keeps its log working, so deleting the bucket frees that disk too.
func TestOverflowingFollowerDropsADeletedBucket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const diskBytes, valueBytes = 32 << 20, 256 << 10
		c, disk := prepareTrio(t, 3), simfs.New(1, simfs.Journal)
		disk.SetCapacity(diskBytes)
		c.fs[2] = disk
		c.startAll()
		c.replicated(3)
		for i := range diskBytes * 5 / 4 / valueBytes {
			eventually(t, "a put", func() bool {
				_, err := put(t, c.servers[0].Stream("$G", "KV_b"), fmt.Sprint("$KV.b.large", i), strings.Repeat("v", valueBytes))
				return err == nil
			})
			time.Sleep(200 * time.Millisecond)
		}
		if reserve, err := disk.List(disk.PathJoin(c.servers[2].opts.Dir, quota.BallastDir)); len(reserve) == 0 {
			t.Errorf("the reserve is used up: %v", err)
		}
		insist(t, "delete", func(done func(error)) {
			c.servers[0].DeleteStream("$G", "KV_b", func(_ *meta.Stream, err error) { done(err) })
		})
		eventually(t, "free space", func() bool { return !c.servers[2].DiskFull() })
	})
}
