package cluster

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/placer"
	"github.com/cleatkv/cleat/sim/simnet"
	"github.com/cleatkv/cleat/test/wait"
)

// wipe restarts a server with an empty disk.
func (c *trio) wipe(i int) {
	c.t.Helper()
	c.servers[i].Close()
	c.fs[i] = vfs.NewMem()
	c.start(i)
}

// awaitHealthy returns the moment that a server reports healthy.
func (c *trio) awaitHealthy(i int) {
	c.t.Helper()
	wait.For(c.t, fmt.Sprintf("n%d to be healthy", i), c.servers[i].Healthy)
}

// fill creates more buckets than are healed at a time, each with one key.
func (c *trio) fill(replicas int) (names []string) {
	c.t.Helper()
	for i := range 2*placer.MovesMax + 1 {
		name := fmt.Sprint("b", i)
		create(c.t, c.servers[0], bucket(name, replicas, api.FileStorage))
		c.putAnywhere(0, "KV_"+name, "$KV."+name+".k", "v")
		names = append(names, name)
	}
	return names
}

func TestRollingReplacementGatedOnHealth(t *testing.T) {
	for _, servers := range []int{3, 5} {
		runInBubble(t, fmt.Sprint(servers), func(t *testing.T) {
			c := newTrio(t, servers)
			names := c.fill(3)
			for i := range c.servers {
				c.wipe(i)
				c.awaitHealthy(i)
				m := c.servers[i].Meta()
				for _, s := range m.Streams("") {
					if s.Plan != nil || slices.ContainsFunc(s.Replicas, func(r meta.Replica) bool { return m.Server(r.Server).Removed }) {
						t.Fatalf("n%d is healthy before %s is rebuilt: %+v", i, s.Config.Name, s)
					}
				}
			}
			for _, name := range names {
				c.putAnywhere(0, "KV_"+name, "$KV."+name+".later", "v")
			}
		})
	}
}

// Without streams the meta group alone is at risk.
func TestReplacementIsNotHealthyWithoutItsMetaSeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		for i := range c.servers {
			c.wipe(i)
			c.awaitHealthy(i)
			if s := c.servers[i]; !slices.Contains(s.metaGroup.status().Conf.GetVoters(), s.Identity().Member) {
				t.Fatalf("n%d is healthy and does not vote", i)
			}
		}
		create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	})
}

func TestReplacementWithANewNameOwesTheMissingReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		names := c.fill(3)
		gone := c.servers[2].ServerID()
		c.servers[2].Close()
		eventually(t, "the server is removed", func() bool {
			c.servers[0].ProposeMeta(meta.Encode(meta.KindRemoveServer, &meta.RemoveServer{ID: gone}), meta.Outcome(func(error) {}))
			return c.servers[0].Meta().Server(gone).Removed
		})
		c.awaitHealthy(0)
		c.awaitHealthy(1)
		c.fs[2], c.more = vfs.NewMem(), func(o *Options) { o.Name = "other" }
		c.start(2)
		c.awaitHealthy(2)
		for _, name := range names {
			if m := c.servers[2].Stream("$G", "KV_"+name).Machine(); m == nil || m.State().Msgs != 1 {
				t.Fatalf("healthy without bucket %s", name)
			}
		}
	})
}

func TestRestartedFollowerIsNotHealthyWhileItLags(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		c.replicated(3)
		lead := c.leaderOf("KV_b")
		late := (lead + 1) % 3
		c.servers[late].Close()
		for i := range 40 {
			c.putAnywhere(lead, "KV_b", fmt.Sprintf("$KV.b.big%d", i), strings.Repeat("v", 256<<10))
		}
		c.delay(100 * time.Millisecond)
		c.start(late)
		c.awaitHealthy(late)
		if n := c.servers[late].Stream("$G", "KV_b").Machine().State().Msgs; n != 70 {
			t.Errorf("healthy with %d of 70 keys", n)
		}
	})
}

// lockedBuffer collects a log.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.b.String(), text)
}

func TestLostStreamsBlockNothing(t *testing.T) {
	// Released servers give each lost stream a plan that never completes.
	for _, stuck := range []bool{false, true} {
		runInBubble(t, fmt.Sprint("plans=", stuck), func(t *testing.T) {
			c := prepareTrio(t, 3)
			c.more = func(o *Options) { o.Route.Tags = []string{o.Name} }
			c.startAll()
			for i := range placer.MovesMax + 1 {
				cfg := bucket(fmt.Sprint("a", i), 1, api.FileStorage)
				cfg.Placement = &api.Placement{Tags: []string{"n2"}}
				create(t, c.servers[0], cfg)
			}
			c.replicated(3)
			var log lockedBuffer
			c.servers[2].Close()
			o := Options{FS: vfs.NewMem(), Dir: "data", Name: "n2", Route: c.route(c.routes[2], c.routes...), Hooks: deaf{}}
			o.Route.Tags, o.Logger = []string{"n2"}, slog.New(slog.NewTextHandler(&log, nil))
			c.servers[2] = New(o)
			if err := c.servers[2].Start(); err != nil {
				t.Fatal(err)
			}
			defer c.servers[2].Close()
			c.formed(2)
			n2 := c.servers[2]
			eventually(t, "the successor is known", func() bool { return c.servers[0].Meta().Server(n2.ServerID()) != nil })
			for _, s := range c.servers[0].Meta().Streams("") {
				if stuck && len(s.Replicas) == 1 {
					c.servers[0].placer.MoveReplica(s, s.Replicas[0].ID, n2.ServerID(), false, func(error) {})
				}
			}
			began := time.Now()
			c.awaitHealthy(2)
			if d := time.Since(began); d > 10*time.Second {
				t.Errorf("healthy after %s", d)
			}
			c.has(2)
			time.Sleep(time.Minute)
			for i, s := range c.servers {
				lost := s.Stream("$G", "KV_a0")
				if err := lost.Healthy(); lost.Loss() == nil || lost.Readable() || !strings.Contains(fmt.Sprint(err), "cleat kv del a0 --force") {
					t.Errorf("n%d says of the lost bucket: %v", i, err)
				}
				if stuck != (lost.Assignment().Plan != nil) || s.Healthy() != nil {
					t.Errorf("n%d: plan %+v, health %v", i, lost.Assignment().Plan, s.Healthy())
				}
			}
			if n := log.count("KV_a0"); n != 1 || log.count("lost its quorum for good") != placer.MovesMax+1 {
				t.Errorf("the loss of one bucket is logged %d times", n)
			}
		})
	}
}

func TestLostQuorumNamesTheSurvivor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		c.replicated(2)
		homes := c.homes("KV_b")
		c.wipe(homes[0])
		c.awaitHealthy(homes[0])
		for i := range c.servers {
			c.says(i, fmt.Sprintf(`recover the copy on "n%d"`, homes[1]))
			c.awaitHealthy(i)
		}
	})
}

// delay slows down every link between the servers.
func (c *trio) delay(d time.Duration) {
	for _, from := range c.routes {
		for _, to := range c.routes {
			c.net.Change(strings.Split(from, ":")[0], strings.Split(to, ":")[0], func(l *simnet.Link) { l.Delay = d })
		}
	}
}
