package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/sim/simnet"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestNamesakeWaitsForTheLiveServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		c.formatRecorded()
		holder := c.servers[2].ServerID()
		stays := func(when string) {
			t.Helper()
			if c.servers[1].Meta().Server(holder).Removed {
				t.Fatalf("the holder was evicted %s", when)
			}
		}
		// It asks the one member that cannot reach the holder.
		insist(t, "n1 leads", func(done func(error)) {
			if c.servers[1].metaGroup.leads() {
				done(nil)
				return
			}
			for _, s := range c.servers {
				if s.metaGroup.leads() {
					s.StepDownMeta("n1", done)
					return
				}
			}
			done(ErrUnavailable)
		})
		for _, way := range [][2]string{{"127.0.1.1", "127.0.1.3"}, {"127.0.1.3", "127.0.1.1"}} {
			c.net.Change(way[0], way[1], func(l *simnet.Link) { l.Cut = true })
		}
		namesake := start(t, Options{Name: "n2", Route: c.route(c.newAddress(), c.routes[0])})
		time.Sleep(15 * time.Second)
		stays("while it was connected")
		c.net.Heal()
		c.servers[2].Close()
		time.Sleep(3 * time.Second)
		c.start(2)
		time.Sleep(15 * time.Second)
		stays("during a restart")
		c.servers[2].Close()
		eventually(t, "the namesake takes over", func() bool { return namesake.MetaHealthy() == nil })
	})
}

func TestClonedDirectoryIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRestorable(t, 3, nil)
		create(t, c.servers[0], bucket("b", 3, api.FileStorage))
		create(t, c.servers[0], bucketOn("sole", 0))
		c.write(0, "sole", "old")
		disk, before := c.snapshot(0), c.settled("KV_b", 3)
		c.write(0, "sole", "new")
		stopped := make(chan error, 1)
		clone := start(t, Options{FS: disk, Name: "n0", Route: c.route(c.newAddress(), c.routes...), OnFatal: func(err error) { stopped <- err }})
		eventually(t, "the clone stops", func() bool {
			if s := clone.Stream("$G", "KV_sole"); s != nil && s.IsLeader() {
				t.Fatal("the clone serves")
			}
			return len(stopped) > 0
		})
		if err := <-stopped; !strings.Contains(err.Error(), "is a clone") {
			t.Error(err)
		}
		c.wantValue(0, "sole", "new")
		if after := c.settled("KV_b", 3); after.Epoch != before.Epoch || c.servers[1].Meta().Server(clone.ServerID()).Route != c.routes[0] {
			t.Errorf("the clone has changed the cluster: %+v", after)
		}
	})
}

// A server recognizes its removal by the code.
func TestRefusalOfRemovedServer(t *testing.T) {
	var fatal error
	c := New(Options{FS: vfs.NewMem(), Name: "n", Route: &Route{}, Logger: logger(t), OnFatal: func(err error) { fatal = err }})
	(peerHandler{c}).Refused(peer.Hello{Refused: "any text", RefusalCode: peer.RefusedRemoved})
	if !strings.Contains(fmt.Sprint(fatal), "before it held any data") {
		t.Error(fatal)
	}
}

func TestVanishedDataDirectory(t *testing.T) {
	for name, vanish := range map[string]func(dir string) error{
		"deleted": os.RemoveAll,
		"moved":   func(dir string) error { return os.Rename(dir, dir+".old") },
		"replaced": func(dir string) error {
			return errors.Join(os.CopyFS(dir+".new", os.DirFS(dir)), os.Rename(dir, dir+".old"), os.Rename(dir+".new", dir))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir, stopped := filepath.Join(t.TempDir(), "data"), make(chan error, 1)
			c := start(t, Options{FS: vfs.Default, Dir: dir, OnFatal: func(err error) { stopped <- err }})
			s := create(t, c, bucket("b", 1, api.FileStorage))
			time.Sleep(10 * time.Millisecond) // The link count is checked at most every 2 ms.
			if err := vanish(dir); err != nil {
				t.Fatal(err)
			}
			if name != "deleted" { // A deletion is noticed by the very next write.
				eventually(t, "the server stops", func() bool { return len(stopped) > 0 })
			}
			if _, err := put(t, s, "$KV.b.k", "v"); err == nil {
				t.Error("a write was acknowledged")
			}
			if err := <-stopped; !strings.Contains(err.Error(), "deleted, moved or replaced") || c.Healthy() == nil {
				t.Errorf("stopped with %v; health: %v", err, c.Healthy())
			}
		})
	}
}

// The files of one replica are deleted under a running server. It is rebuilt if there are others, and stops otherwise.
func TestVanishedReplicaFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRestorable(t, 3, nil)
		create(t, c.servers[0], bucket("b", 3, api.FileStorage))
		create(t, c.servers[0], bucketOn("sole", 0))
		for _, name := range []string{"b", "sole"} {
			c.write(0, name, "v")
			if err := c.fs[0].RemoveAll("data/streams/" + c.engineOn(0, "KV_"+name)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(checkpointAge + 5*time.Second)
		sole := c.servers[0].Stream("$G", "KV_sole")
		if _, err := put(t, sole, "$KV.sole.k", "w"); err == nil || sole.Healthy() == nil {
			t.Errorf("put: %v; health: %v", err, sole.Healthy())
		}
		c.settled("KV_b", 3)
		if files := filesBelow(t, c.fs[0], "data/streams/"+c.engineOn(0, "KV_b")); len(files) == 0 {
			t.Error("the replica was not rebuilt")
		}
	})
}

// Healthy returns nil if writes would commit and this server has all the replicas that it owes. It ignores lost streams.
func (c *Cluster) Healthy() error {
	if err := c.MetaHealthy(); err != nil {
		return err
	}
	if err := c.Opening(); err != nil {
		return err
	}
	for _, s := range c.Streams() {
		if err := s.Healthy(); err != nil && s.Loss() == nil {
			return fmt.Errorf("stream %s > %s: %w", s.key.Account, s.key.Name, err)
		}
	}
	return nil
}
