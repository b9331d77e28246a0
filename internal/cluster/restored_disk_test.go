package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/membership"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// restorable is a cluster whose disks can be restored from snapshots. Like package node, it restarts a server that
// asks for it.
type restorable struct {
	*trio
	restart []atomic.Bool
	options func(*Options)
}

func newRestorable(t *testing.T, n int, options func(*Options)) *restorable {
	c := &restorable{trio: prepareTrio(t, n), restart: make([]atomic.Bool, n), options: options}
	for i := range n {
		c.fs[i] = simfs.New(uint64(i+1), simfs.Journal)
	}
	c.more = func(o *Options) {
		i := slices.Index(c.fs, o.FS)
		o.Route.Tags = []string{o.Name}
		o.OnFatal = func(err error) {
			c.restart[i].Store(true)
			if !errors.Is(err, ErrRestart) {
				t.Errorf("n%d stops: %v", i, err)
			}
		}
		if c.options != nil {
			c.options(o)
		}
	}
	c.startAll()
	time.Sleep(time.Second) // The format and the runs are recorded.
	return c
}

func (c *restorable) snapshot(server int) vfs.FS { return c.fs[server].(*simfs.FS).KillClone(1) }

// restore stops a server and replaces its disk.
func (c *restorable) restore(server int, snapshot vfs.FS) {
	c.servers[server].Close()
	c.fs[server] = snapshot
}

func (c *restorable) supervise() {
	for i := range c.servers {
		if c.restart[i].Swap(false) {
			c.servers[i].Close()
			c.start(i)
		}
	}
}

// during checks an invariant for a while.
func (c *restorable) during(span time.Duration, check func()) {
	for end := time.Now().Add(span); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		c.supervise()
		check()
	}
}

// recovered waits until all servers are healthy and done with their rollbacks, and checks an invariant meanwhile.
func (c *restorable) recovered(check func()) {
	c.t.Helper()
	c.during(time.Second, check)
	eventually(c.t, "all servers have recovered", func() bool {
		c.during(100*time.Millisecond, check)
		return !slices.ContainsFunc(c.servers, func(s *Cluster) bool { return s.Healthy() != nil || s.restoredDisk.pending.Load() != nil })
	})
}

// never returns a check that no server answers a linearizable read of a key with a value.
func (c *restorable) never(name, value string) func() {
	return func() {
		for _, server := range c.servers {
			if s := server.Stream("$G", "KV_"+name); s != nil && server.Ctx.Err() == nil {
				s.ReadIndex(func(err error) {
					if m := s.Machine(); err == nil && m != nil {
						if got, _, _ := m.Last("$KV." + name + ".k"); string(got.Data) == value {
							c.t.Errorf("%s reads %q", server.opts.Name, value)
						}
					}
				})
			}
		}
	}
}

func (c *restorable) write(via int, name, value string) {
	c.t.Helper()
	c.putAnywhere(via, "KV_"+name, "$KV."+name+".k", value)
	time.Sleep(2 * membership.ProgressEvery)
}

func (c *restorable) wantValue(server int, name, want string) {
	c.t.Helper()
	if v, err := get(c.t, waitStream(c.t, c.servers[server], "KV_"+name), "$KV."+name+".k"); err != nil || v != want {
		c.t.Errorf("n%d reads %q, %v from %s; want %q", server, v, err, name, want)
	}
}

// bucketOn is a bucket with its only replica on one server.
func bucketOn(name string, server int) *api.StreamConfig {
	cfg := bucket(name, 1, api.FileStorage)
	cfg.Placement = &api.Placement{Tags: []string{fmt.Sprint("n", server)}}
	return cfg
}

func holdFormat(o *Options) { o.HoldFormat = true }

// The snapshot shows the server as the only voter of a bucket that has since got three.
func TestRestoredSoleVoter(t *testing.T) {
	for name, options := range map[string]func(*Options){"peers remember": nil, "format held": holdFormat} {
		runInBubble(t, name, func(t *testing.T) {
			c := newRestorable(t, 3, options)
			a := create(t, c.servers[0], bucket("b", 1, api.FileStorage)).Assignment()
			x := slices.IndexFunc(c.servers, func(s *Cluster) bool { return s.ServerID() == a.Replicas[0].Server })
			y := (x + 1) % 3
			create(t, c.servers[x], bucketOn("sole", x))
			c.write(x, "b", "old")
			c.write(x, "sole", "kept")
			snapshot := c.snapshot(x)
			insist(t, "three replicas", func(done func(error)) {
				c.servers[y].UpdateStream("$G", bucket("b", 3, api.FileStorage), noLimits, func(_ *Stream, err error) { done(err) })
			})
			c.settled("KV_b", 3)
			c.write(y, "b", "new")
			c.restore(x, snapshot)
			c.write(y, "b", "new")
			c.start(x)
			c.recovered(c.never("b", "old"))
			c.settled("KV_b", 3)
			c.wantValue(x, "b", "new")
			c.wantValue(x, "sole", "kept")
		})
	}
}

// The only replica of a bucket is newer than the snapshot. The bucket must not reappear empty.
func TestRestoredDiskLacksOnlyReplica(t *testing.T) {
	for _, held := range []bool{false, true} {
		runInBubble(t, fmt.Sprint("format held ", held), func(t *testing.T) {
			var behind atomic.Int64 // A VM snapshot restores the clock too.
			c := newRestorable(t, 3, func(o *Options) {
				o.HoldFormat = held
				if o.Name == "n0" {
					o.WallClock = func() int64 { return time.Now().UnixNano() - behind.Load() }
				}
			})
			snapshot := c.snapshot(0)
			create(t, c.servers[0], bucketOn("b", 0))
			c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
			time.Sleep(10 * time.Millisecond) // less than the interval of reports
			c.restore(0, snapshot)
			behind.Store(int64(time.Hour))
			// A new leader of the meta group does not know how far the log of n0 reached.
			eventually(t, "another leader", func() bool {
				lead := c.servers[1].MetaLeader()
				return lead != 0 && lead != c.servers[0].ServerID()
			})
			insist(t, "step down", func(done func(error)) {
				c.servers[slices.IndexFunc(c.servers, func(s *Cluster) bool { return s.ServerID() == c.servers[1].MetaLeader() })].StepDownMeta("", done)
			})
			c.start(0)
			c.during(10*time.Second, func() {})
			if s := c.servers[0].Stream("$G", "KV_b"); s.Machine() != nil || !errors.Is(s.Healthy(), errSoleLost) {
				t.Errorf("health: %v", s.Healthy())
			}
			for range 2 { // Also after a restart, when only the health record is left.
				c.recovered(func() {})
				for i, s := range c.servers {
					if s.Stream("$G", "KV_b").Loss() == nil {
						t.Errorf("n%d does not report the bucket as lost", i)
					}
				}
				c.servers[0].Close()
				c.start(0)
			}
		})
	}
}

// Recovering from a rollback gives the server a new member id in the meta group, which the snapshot does not have.
func TestSnapshotRestoredTwice(t *testing.T) {
	for name, options := range map[string]func(*Options){"peers remember": nil, "format held": holdFormat} {
		runInBubble(t, name, func(t *testing.T) {
			c := newRestorable(t, 3, options)
			create(t, c.servers[1], bucket("b", 3, api.FileStorage))
			c.write(1, "b", "old")
			c.settled("KV_b", 3)
			for i, snapshot := range []vfs.FS{c.snapshot(0), c.snapshot(0)} {
				value := fmt.Sprint("new", i)
				create(t, c.servers[1], bucket(value, 3, api.FileStorage))
				c.write(1, "b", value)
				before := c.servers[0].Identity().Member
				c.restore(0, snapshot)
				c.start(0)
				c.recovered(c.never("b", "old"))
				c.settled("KV_b", 3)
				c.wantValue(0, "b", value)
				if now := c.servers[0].Identity().Member; now <= before {
					t.Fatalf("restore %d: the server is member %d, and was member %d", i, now, before)
				}
			}
		})
	}
}

func TestRestartedSoleVoterWaitsForTheMetaGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRestorable(t, 3, nil)
		create(t, c.servers[0], bucketOn("b", 0))
		c.write(0, "b", "v")
		for _, s := range c.servers {
			s.Close()
		}
		c.start(0)
		c.during(5*time.Second, c.never("b", "v"))
		if err := c.servers[0].Stream("$G", "KV_b").Healthy(); err == nil || !strings.Contains(err.Error(), "--trust-local-data") {
			t.Errorf("health: %v", err)
		}
		c.servers[0].Close()
		c.options = func(o *Options) { o.TrustLocalData = true }
		c.start(0)
		c.wantValue(0, "b", "v")
	})
}

// laggardAndRestored leaves the last write to b on n0 alone: n2 was down, and n1 is restored. All servers are stopped.
func laggardAndRestored(t *testing.T, options func(*Options)) *restorable {
	c := newRestorable(t, 3, options)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.write(0, "b", "old")
	snapshot := c.snapshot(1)
	c.servers[2].Close()
	for range 5 {
		c.write(0, "b", "new")
	}
	c.servers[0].Close()
	c.restore(1, snapshot)
	return c
}

// Once n1 knows of its rollback, it must not elect the laggard while the complete replica is away.
func TestRestoredDiskDoesNotElectLaggard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := laggardAndRestored(t, nil)
		c.start(0)
		c.start(1)
		c.during(2*time.Second, c.never("b", "old"))
		c.servers[0].Close()
		c.start(2)
		c.during(10*time.Second, c.never("b", "old"))
		c.start(0)
		c.recovered(c.never("b", "old"))
		for i := range c.servers {
			c.wantValue(i, "b", "new")
		}
	})
}

// No server that could detect the rollback is up, so n1 and n2 continue from the old state. When n0 returns, the bucket
// stops.
func TestRestoredDiskWithLaggard(t *testing.T) {
	for name, options := range map[string]func(*Options){"peers remember": nil, "format held": holdFormat} {
		runInBubble(t, name, func(t *testing.T) {
			c := laggardAndRestored(t, options)
			c.start(1)
			c.start(2)
			c.wantValue(1, "b", "old")
			c.start(0)
			c.during(time.Second, func() {})
			c.during(25*time.Second, c.never("b", "old"))
			complete := c.servers[0].Stream("$G", "KV_b")
			if m, _, _ := complete.Machine().Last("$KV.b.k"); string(m.Data) != "new" || complete.status().Stopped != nil {
				t.Errorf("the complete replica has %q, and stopped with %v", m.Data, complete.status().Stopped)
			}
			if err := complete.Healthy(); err == nil || !strings.Contains(err.Error(), `get its data from server "n0"`) {
				t.Errorf("health: %v", err)
			}
			create(t, c.servers[0], bucket("other", 3, api.FileStorage))
		})
	}
}

// All disks are restored from snapshots that were taken one after another under load. The latest one wins.
func TestAllDisksRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRestorable(t, 3, nil)
		names := []string{"a", "b", "c"}
		for _, name := range names {
			create(t, c.servers[0], bucket(name, 3, api.FileStorage))
		}
		var snapshots []vfs.FS
		for i := range c.servers {
			for _, name := range names {
				c.write(i, name, fmt.Sprint("v", i))
			}
			snapshots = append(snapshots, c.snapshot(i))
		}
		for i, snapshot := range snapshots {
			c.restore(i, snapshot)
		}
		for i := range c.servers {
			c.start(i)
		}
		c.recovered(func() {
			c.never("a", "v0")()
			c.never("a", "v1")()
		})
		for i, name := range names {
			c.wantValue(i, name, "v2")
		}
	})
}

// The meta group forgets a bucket whose only replica is on the one disk that was not restored.
func TestRestoredMetaGroupLeaksNoData(t *testing.T) {
	for name, seed := range map[string]func() uint64{"random ids": host.RandomID, "ids of old releases": func() uint64 { return 0 }} {
		runInBubble(t, name, func(t *testing.T) {
			c := newRestorable(t, 3, nil)
			snapshots := []vfs.FS{nil, c.snapshot(1), c.snapshot(2)}
			home := c.servers[0].ServerID()
			createThrough := func(s *Cluster) {
				insist(t, "create", func(done func(error)) {
					command := &meta.CreateStream{Account: "$G", Config: *bucketOn("b", 0), Servers: []uint64{home}, Seed: seed()}
					s.ProposeMeta(meta.Encode(meta.KindCreateStream, command), meta.Outcome(done))
				})
			}
			createThrough(c.servers[0])
			c.leaderOf("KV_b")
			old := c.servers[0].Stream("$G", "KV_b").Assignment()
			engine := c.engineOn(0, "KV_b")
			c.write(0, "b", "secret")
			c.servers[0].Close()
			for i := 1; i < 3; i++ {
				c.restore(i, snapshots[i])
			}
			c.start(1)
			c.start(2)
			// The record is made while n0 is away, so that its data is not quarantined first.
			createThrough(c.servers[1])
			c.start(0)
			eventually(t, "n0 follows the meta group", func() bool {
				c.supervise()
				return c.servers[0].reconciler.caughtUp.Load()
			})
			c.during(3*time.Second, c.never("b", "secret"))
			s := c.servers[0].Stream("$G", "KV_b")
			if reused := s.Assignment().Group == old.Group; reused != (seed() == 0) {
				t.Fatalf("group %d became %d", old.Group, s.Assignment().Group)
			} else if reused {
				if !errors.Is(s.Healthy(), stream.ErrForeignData) {
					t.Errorf("health: %v", s.Healthy())
				}
				return
			}
			if r := c.putAnywhere(0, "KV_b", "$KV.b.k", "mine"); r.Seq != 1 {
				t.Errorf("the new bucket begins at revision %d", r.Seq)
			}
			kept := slices.ContainsFunc(filesBelow(t, c.fs[0], "data/"+host.DamagedDir+"/"+engine), func(path string) bool {
				b, _ := host.ReadFile(c.fs[0], path)
				return strings.Contains(string(b), "secret")
			})
			if !kept || len(c.servers[0].Log.Groups()) != 2 {
				t.Errorf("old data quarantined: %t; logs: %v", kept, c.servers[0].Log.Groups())
			}
		})
	}
}
