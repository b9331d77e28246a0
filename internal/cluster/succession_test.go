package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/membership"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// boot restarts server i on another disk, and returns the disk that it had.
func (c *trio) boot(i int, disk vfs.FS) (was vfs.FS) {
	c.servers[i].Close()
	was, c.fs[i] = c.fs[i], disk
	c.start(i)
	return was
}

func (c *trio) awaitAllHealthy() {
	c.t.Helper()
	for i := range c.servers {
		c.awaitHealthy(i)
	}
}

// awaitServed waits until the key that createOn wrote can be read from a replica on a running server.
func (c *trio) awaitServed(name string) {
	c.t.Helper()
	eventually(c.t, name+" is served", func() bool {
		return slices.ContainsFunc(c.servers, func(server *Cluster) bool {
			s := server.Stream("$G", "KV_"+name)
			if s == nil || server.Ctx.Err() != nil || !s.Readable() || s.Loss() != nil {
				return false
			}
			v, err := get(c.t, s, "$KV."+name+".k")
			return err == nil && v == "v"
		})
	})
}

func (c *trio) awaitLost(name string) {
	c.t.Helper()
	eventually(c.t, name+" is lost", func() bool { return c.servers[0].Stream("$G", "KV_"+name).Loss() != nil })
}

// withoutVolume returns a cluster in which n2 has been replaced by an empty server, and the disk that n2 had.
func withoutVolume(t *testing.T) (*trio, vfs.FS) {
	c := taggedTrio(t, "", "", "", "")
	c.createOn("one", 2)
	c.createOn("two", 0, 2)
	c.createOn("three", 0, 1, 2)
	volume := c.boot(2, vfs.NewMem())
	c.awaitHealthy(2)
	c.awaitLost("one")
	c.awaitLost("two")
	return c, volume
}

func TestReplacedServerIsReadmitted(t *testing.T) {
	for name, moves := range map[string]bool{"same address": false, "new address": true} {
		runInBubble(t, name, func(t *testing.T) {
			c, volume := withoutVolume(t)
			c.createOn("new", 2)
			for _, s := range c.servers[:2] { // The returning server needs a snapshot of the meta group.
				s.Close()
			}
			c.more = func(o *Options) { o.LogKept = 1 }
			c.start(0)
			c.start(1)
			time.Sleep(30 * time.Second)
			if moves {
				c.routes[2] = c.newAddress()
			}
			second := c.boot(2, volume)
			c.awaitAllHealthy()
			for _, name := range []string{"one", "two", "three"} {
				c.awaitServed(name)
			}
			c.awaitHolders("one", 2)
			c.awaitHolders("three", 0, 1, 2)
			c.awaitLost("new")

			// The replacement is now the predecessor, and hands over its bucket beside the running server.
			start(t, Options{FS: second, Name: "n2", Route: c.route(c.newAddress(), c.routes...)})
			eventually(t, "the bucket has moved", func() bool { return len(c.holders("new")) == 1 })
			c.awaitServed("new")
			c.awaitAllHealthy()
		})
	}
}

func TestReplacedServerHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, volume := withoutVolume(t)
		old := start(t, Options{FS: volume, Name: "n2", Route: c.route(c.newAddress(), c.routes...)})
		eventually(t, "the buckets have moved", func() bool { return len(c.holders("one")) == 1 && len(c.holders("two")) == 2 })
		eventually(t, "it is disconnected", func() bool { return len(old.PeerIDs()) == 0 })

		// It has no claim to the name any more, however long its successor is down.
		c.servers[2].Close()
		time.Sleep(3 * membership.HolderGrace)
		c.start(2)
		c.awaitHealthy(2)
		if old.Healthy() == nil {
			t.Error("the removed server is healthy")
		}
		old.Close()
		c.awaitServed("one")
		c.awaitServed("two")
	})
}

// The operator gave up on a lost bucket, but could not know that its only copy would come back.
func TestDeletedLostBucketIsQuarantined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, volume := withoutVolume(t)
		key := meta.Key{Account: "$G", Name: "KV_one"}
		was := c.servers[0].Meta().Stream(key)
		insist(t, "delete", func(done func(error)) {
			c.servers[0].ProposeMeta(meta.Encode(meta.KindDeleteStream, &meta.DeleteStream{Account: key.Account, Name: key.Name}), meta.Outcome(done))
		})
		c.createOn("one", 0)
		c.boot(2, volume)
		c.awaitHealthy(2)
		c.awaitHolders("one", 0)
		eventually(t, "the old replica is quarantined", func() bool {
			_, err := volume.Stat(fmt.Sprintf("data/%s/"+engineNameFormat, host.DamagedDir, was.Group, was.Replicas[0].ID))
			return err == nil
		})
	})
}

func TestMemberCannotTakeAName(t *testing.T) {
	for _, held := range []bool{false, true} {
		runInBubble(t, fmt.Sprint("format held ", held), func(t *testing.T) {
			c := prepareTrio(t, 3)
			c.more = func(o *Options) { o.HoldFormat = held }
			c.startAll()
			time.Sleep(time.Second)
			c.more = func(o *Options) { o.HoldFormat, o.Name = held, "n1" }
			c.boot(2, c.fs[2])
			eventually(t, "the mistake is reported", func() bool { return strings.Contains(fmt.Sprint(c.servers[2].Healthy()), "correct server_name") })
			time.Sleep(5 * time.Second)
			c.boot(2, vfs.NewMem())
			time.Sleep(2 * membership.HolderGrace)
			if m := c.servers[0].Meta(); len(m.Servers()) != 3 || len(m.Named("n1")) != 1 || c.servers[1].Healthy() != nil {
				t.Errorf("%d members, %d named n1; its health: %v", len(m.Servers()), len(m.Named("n1")), c.servers[1].Healthy())
			}
		})
	}
}

func TestSwappedVolumesSwapNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "", "", "")
		c.servers[2].Close()
		c.boot(2, c.boot(1, c.fs[2]))
		eventually(t, "the names are swapped", func() bool {
			return !slices.ContainsFunc(c.servers, func(s *Cluster) bool { return c.servers[0].PeerName(s.ServerID()) != s.ServerName() })
		})
		c.awaitAllHealthy()
	})
}
