package cluster

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// rescale changes a bucket's replica count, and returns the servers that have it afterwards.
func (c *restorable) rescale(name string, replicas int) []int {
	c.t.Helper()
	insist(c.t, "change the replica count", func(done func(error)) {
		c.servers[0].UpdateStream("$G", bucket(name, replicas, api.FileStorage), noLimits, func(_ *Stream, err error) { done(err) })
	})
	c.settled("KV_"+name, replicas)
	return c.holders(name)
}

func TestRestoredBeforeRescale(t *testing.T) {
	for _, tc := range []struct {
		servers  int
		counts   []int // of replicas; the snapshots are taken at the first
		restored []int // indexes into the final replicas
		want     string
	}{
		{3, []int{3, 1}, []int{0}, "old"},
		{3, []int{3, 2}, []int{0}, "new"},
		{3, []int{1, 2}, []int{0}, "new"},
		{3, []int{1, 2}, []int{1}, "new"},
		{3, []int{3, 1, 2}, []int{1}, "new"},
		{3, []int{1, 3}, []int{0, 1}, "new"},
		{3, []int{1, 3}, []int{1, 2}, "new"},
		{5, []int{5, 2}, []int{0, 1}, "old"},
		{5, []int{5, 3}, []int{0, 1}, "new"},
		{5, []int{1, 3}, []int{0, 1, 2}, "old"},
	} {
		runInBubble(t, fmt.Sprint(tc.counts, tc.restored), func(t *testing.T) {
			c := newRestorable(t, tc.servers, nil)
			create(t, c.servers[0], bucket("b", tc.counts[0], api.FileStorage))
			c.write(0, "b", "old")
			var snapshots []vfs.FS
			for i := range c.servers {
				snapshots = append(snapshots, c.snapshot(i))
			}
			for _, n := range tc.counts[1:] {
				c.rescale("b", n)
			}
			c.write(0, "b", "new")
			var restored []int
			for _, i := range tc.restored {
				server := c.servers[0].Stream("$G", "KV_b").Assignment().Replicas[i].Server
				restored = append(restored, slices.IndexFunc(c.servers, func(s *Cluster) bool { return s.ServerID() == server }))
			}
			for _, i := range restored {
				c.restore(i, snapshots[i])
			}
			for _, i := range restored {
				c.start(i)
			}
			check := func() {}
			if tc.want == "new" {
				check = c.never("b", "old")
			}
			c.during(10*time.Second, check)
			c.recovered(check)
			c.settled("KV_b", tc.counts[len(tc.counts)-1])
			c.wantValue(c.holders("b")[0], "b", tc.want)
			c.write(0, "b", "again")
		})
	}
}

// The snapshots predate the bucket. It recovers if a replica is intact, and is otherwise lost instead of empty.
func TestRestoredBeforeCreation(t *testing.T) {
	for name, tc := range map[string]struct {
		servers  int
		on       []int
		scaleTo  int
		restored int // how many of the final replicas
		options  func(*Options)
	}{
		"two replicas":              {3, []int{1, 2}, 0, 2, nil},
		"two replicas, format held": {3, []int{1, 2}, 0, 2, holdFormat},
		"three replicas":            {5, []int{1, 2, 3}, 0, 3, nil},
		"scaled up":                 {3, []int{1}, 2, 2, nil},
		"one of two intact":         {3, []int{1, 2}, 0, 1, nil},
		"one of three intact":       {3, []int{0, 1, 2}, 0, 2, nil},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := newRestorable(t, tc.servers, tc.options)
			var snapshots []vfs.FS
			for i := range c.servers {
				snapshots = append(snapshots, c.snapshot(i))
			}
			c.createOn("b", tc.on...)
			holders := tc.on
			if tc.scaleTo != 0 {
				holders = c.rescale("b", tc.scaleTo)
			}
			c.write(0, "b", "new")
			for _, i := range holders[:tc.restored] {
				c.restore(i, snapshots[i])
			}
			for _, i := range holders[:tc.restored] {
				c.start(i)
			}
			c.during(30*time.Second, func() {})
			if tc.restored < len(holders) {
				c.recovered(func() {})
				c.wantValue(holders[0], "b", "new")
				return
			}
			for range 2 { // The loss outlasts a restart.
				c.recovered(func() {})
				for i, server := range c.servers {
					if s := server.Stream("$G", "KV_b"); s.Loss() == nil || s.status().Leader != 0 {
						t.Fatalf("n%d: the loss is %v, and the leader is %d", i, s.Loss(), s.status().Leader)
					}
				}
				for _, i := range holders {
					c.servers[i].Close()
					c.start(i)
				}
				c.during(10*time.Second, func() {})
			}
			create(t, c.servers[0], bucket("later", 3, api.FileStorage))
			c.write(0, "later", "v")
		})
	}
}

// The disks are restored to different times, and only one that has no replica knows of the scale-down.
func TestAllRestoredAcrossRescale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRestorable(t, 3, nil)
		create(t, c.servers[0], bucket("b", 3, api.FileStorage))
		c.write(0, "b", "old")
		snapshots := []vfs.FS{c.snapshot(0), c.snapshot(1), c.snapshot(2)}
		x := c.rescale("b", 1)[0]
		c.write(0, "b", "new")
		snapshots[(x+1)%3] = c.snapshot((x + 1) % 3)
		c.write(0, "b", "newer")
		for i, snapshot := range snapshots {
			c.restore(i, snapshot)
		}
		for i := range snapshots {
			c.start(i)
		}
		c.recovered(func() {})
		c.settled("KV_b", 1)
		c.wantValue(x, "b", "old")
	})
}

// A sole replica that has existed is reported as lost, even if nothing reveals that the disk was restored.
func TestSoleReplicaNeverRestartsEmpty(t *testing.T) {
	for _, moved := range []bool{false, true} {
		runInBubble(t, fmt.Sprint("moved ", moved), func(t *testing.T) {
			c := newRestorable(t, 3, nil)
			c.servers[2].Close()
			snapshot := c.snapshot(2)
			c.start(2)
			c.awaitHealthy(2)
			if moved {
				c.createOn("b", 1)
				a := c.servers[0].Stream("$G", "KV_b").Assignment()
				insist(t, "move", func(done func(error)) {
					c.servers[0].placer.MoveReplica(a, a.Replicas[0].ID, c.servers[2].ServerID(), false, done)
				})
				c.awaitHolders("b", 2)
			} else {
				c.createOn("b", 2)
			}
			eventually(t, "the replica is recorded", func() bool { return c.servers[0].Meta().Stream(meta.Key{Account: "$G", Name: "KV_b"}).Opened })
			c.options = func(o *Options) {
				o.TrustLocalData = true
				o.OnFatal = func(error) { c.restart[2].Store(true) } // Its meta group member must rejoin.
			}
			c.restore(2, snapshot)
			c.start(2)
			c.recovered(func() {})
			c.awaitLost("b")
		})
	}
}
