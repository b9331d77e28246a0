package cluster

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// fillable is a disk that another program can fill.
type fillable struct {
	vfs.FS
	full atomic.Bool
}

func (f *fillable) GetDiskUsage(string) (vfs.DiskUsage, error) {
	if f.full.Load() {
		return vfs.DiskUsage{TotalBytes: 8 << 20, AvailBytes: 1 << 20}, nil
	}
	return vfs.DiskUsage{TotalBytes: 8 << 20, AvailBytes: 8 << 20}, nil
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
	})
}
