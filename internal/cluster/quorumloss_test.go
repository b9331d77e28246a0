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
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// homes returns the indexes of the servers with a replica, in the order of the assignment.
func (c *trio) homes(name string) (all []int) {
	c.t.Helper()
	for _, r := range c.servers[0].Stream("$G", name).Assignment().Replicas {
		for i, s := range c.servers {
			if s.ServerID() == r.Server {
				all = append(all, i)
			}
		}
	}
	return all
}

// garble stops all servers, corrupts the log tails of some, and restarts all of them.
func (c *trio) garble(lost ...int) {
	c.t.Helper()
	c.stopAll()
	for _, i := range lost {
		damageTail(c.t, c, i)
	}
	c.startAll()
}

func soon(o *Options) { o.quorumLossAfter, o.repairEvery = 300*time.Millisecond, 50*time.Millisecond }

// replicated creates a bucket with the given number of replicas and writes some keys.
func (c *trio) replicated(n int) *meta.Stream {
	c.t.Helper()
	create(c.t, c.servers[0], bucket("b", n, api.FileStorage))
	for i := range 30 {
		c.putAnywhere(i%len(c.servers), "KV_b", fmt.Sprintf("$KV.b.k%d", i), fmt.Sprint("v", i))
	}
	return c.settled("KV_b", n)
}

// has checks that the given server has all of those keys.
func (c *trio) has(i int) {
	c.t.Helper()
	for k := range 30 {
		c.read(i, "KV_b", fmt.Sprintf("$KV.b.k%d", k), fmt.Sprint("v", k))
	}
}

// says waits until the bucket's health error on a server contains all of the phrases.
func (c *trio) says(i int, phrases ...string) {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("n%d says %q", i, phrases), func() bool {
		s := c.servers[i].Stream("$G", "KV_b")
		return s != nil && !slices.ContainsFunc(phrases, func(p string) bool { return !strings.Contains(fmt.Sprint(s.Healthy()), p) })
	})
}

// stopAll stops the servers simultaneously. Otherwise the remaining ones would elect leaders and end with different
// logs.
func (c *trio) stopAll() {
	for _, s := range c.servers {
		s.Cancel()
	}
	for _, s := range c.servers {
		s.Close()
	}
}

// Half of the replicas have lost an unknown part of their logs. The bucket waits, each of its servers names one to recover
// from, and that one has every acknowledged write.
func TestEvenGroupIsRecovered(t *testing.T) {
	for replicas, servers := range map[int]int{2: 3, 4: 5} {
		runInBubble(t, fmt.Sprint(replicas), func(t *testing.T) {
			c := prepareTrio(t, servers)
			c.more = soon
			c.startAll()
			before := c.replicated(replicas)
			homes := c.homes("KV_b")
			c.garble(homes[:replicas/2]...)
			source := homes[replicas/2]
			for _, i := range homes {
				c.says(i, "half of its replicas are lost", fmt.Sprintf(`from server "n%d" with "cleat cluster recover"`, source))
			}
			if s := c.servers[source].Stream("$G", "KV_b"); s.Assignment().Epoch != before.Epoch || c.marked(source, frozenMarking) {
				t.Errorf("it did not wait: %+v", s.Assignment())
			}
			c.stopAll()
			c.recoverFrom(source)
			for i := range c.fs {
				if i != source {
					c.fs[i] = vfs.NewMem()
				}
			}
			c.startAll()
			c.settled("KV_b", replicas)
			c.has(source)
			c.putAnywhere(homes[0], "KV_b", "$KV.b.k0", "later")
		})
	}
}

// freeze stops all servers, and writes on some of them the record with which an earlier release starts a reform.
func (c *trio) freeze(servers ...int) {
	c.t.Helper()
	marks := make(map[int][2]string)
	for _, i := range servers {
		s := c.servers[i].Stream("$G", "KV_b")
		at := s.Machine().Applied()
		marks[i] = [2]string{c.engineOn(i, "KV_b"), fmt.Sprintf(`{"epoch":%d,"remains":{"member":%d,"frozen":true,"last_term":%d,"last_index":%d}}`,
			s.Assignment().Epoch, c.memberOf(i, "KV_b"), at.Term, at.Index)}
	}
	c.stopAll()
	for i, m := range marks {
		c.leaveMark(i, m[0]+frozenMarking, m[1])
	}
}

func (c *trio) leaveMark(i int, name, text string) {
	c.t.Helper()
	const dir = "data/" + host.DamagedDir
	if err := errors.Join(durable.MakeDir(c.fs[i], dir), durable.Replace(c.fs[i], dir+"/"+name, ".new", []byte(text))); err != nil {
		c.t.Fatal(err)
	}
}

// reform proposes the command that an earlier release sends once the intact replicas are frozen.
func (c *trio) reform(through int, a *meta.Stream, source uint64) {
	c.t.Helper()
	command := meta.Encode(meta.KindReform, &meta.Reform{Account: "$G", Name: "KV_b", Group: a.Group, Epoch: a.Epoch, Source: source})
	eventually(c.t, "the reform is decided", func() bool {
		_, err := call(c.t, func(done func(any, error)) { c.servers[through].ProposeMeta(command, WaiterFunc(done)) })
		return err == nil
	})
}

// A reform that an earlier release has started waits for the meta group's decision, and then completes.
func TestReformOfEarlierReleaseApplies(t *testing.T) {
	synctest.Test(t, testReformOfEarlierReleaseApplies)
}

func testReformOfEarlierReleaseApplies(t *testing.T) {
	c := prepareTrio(t, 5)
	c.more = soon
	c.startAll()
	before := c.replicated(4)
	homes := c.homes("KV_b")
	c.freeze(homes[2:]...)
	c.garble(homes[:2]...)
	c.says(homes[2], "half of its replicas are lost", "cleat cluster recover")
	c.reform(homes[2], before, before.Replicas[2].ID)
	after := c.settled("KV_b", 4)
	for i, r := range before.Replicas {
		if slices.Contains(after.Replicas, r) != (i == 2) || c.marked(homes[i], frozenMarking) {
			t.Errorf("replica %d of %v: now %v, frozen: %v", r.ID, before.Replicas, after.Replicas, c.marked(homes[i], frozenMarking))
		}
	}
	c.has(homes[2])
	c.crash(homes[2])
	c.putAnywhere(homes[2], "KV_b", "$KV.b.k1", "later")
	c.settled("KV_b", 4)
}

// In a group of two, one replica is not a majority that could replace the other. An in-memory replica therefore keeps
// its vote across a restart and gets the state from its peer. If both restart together, the bucket continues empty.
func TestTwoReplicasInMemorySurviveRestarts(t *testing.T) {
	synctest.Test(t, testTwoReplicasInMemorySurviveRestarts)
}

func testTwoReplicasInMemorySurviveRestarts(t *testing.T) {
	c := prepareTrio(t, 3)
	c.more = soon
	c.startAll()
	create(t, c.servers[0], bucket("b", 2, api.MemoryStorage))
	c.compactLogs("KV_b", "$KV.b.x")
	for _, i := range c.homes("KV_b") {
		c.servers[i].Close()
		c.start(i)
		c.formed(i)
		c.settled("KV_b", 2)
		c.read(i, "KV_b", "$KV.b.x", "1099")
	}
	before := c.settled("KV_b", 2)
	c.stopAll()
	c.startAll()
	if after := c.settled("KV_b", 2); after.Group == before.Group {
		t.Errorf("it is group %d still", after.Group)
	}
	c.putAnywhere(0, "KV_b", "$KV.b.x", "later")
}

// Two of three logs have corrupt tails, which may have held writes that only those two acknowledged. The bucket must
// not continue from the third log: it waits and reports why.
func TestOddGroupWaitsAndSaysWhy(t *testing.T) { synctest.Test(t, testOddGroupWaitsAndSaysWhy) }

func testOddGroupWaitsAndSaysWhy(t *testing.T) {
	c := prepareTrio(t, 5)
	c.more = soon
	c.startAll()
	before := c.replicated(3)
	homes := c.homes("KV_b")
	c.garble(homes[0], homes[1])
	whole := c.servers[homes[2]]
	c.says(homes[2], "acknowledged writes may be missing", "cleat cluster recover")
	time.Sleep(time.Second)
	s := whole.Stream("$G", "KV_b")
	if a := s.Assignment(); a.Reformed != 0 || fmt.Sprint(a.Replicas) != fmt.Sprint(before.Replicas) || s.rep.Load() == nil || s.health.state() != repair.Sound {
		t.Errorf("it did not wait: %+v", a)
	}
	if _, err := put(t, s, "$KV.b.k0", "later"); err == nil {
		t.Error("a put was acknowledged")
	}
}

// One of two replicas is down, and may be either intact or lost. The other one waits for it.
func TestGroupWaitsForTheMissing(t *testing.T) { synctest.Test(t, testGroupWaitsForTheMissing) }

func testGroupWaitsForTheMissing(t *testing.T) {
	c := prepareTrio(t, 4)
	c.more = soon
	c.startAll()
	c.replicated(2)
	homes := c.homes("KV_b")
	c.servers[homes[0]].Close()
	whole := c.servers[homes[1]]
	s := whole.Stream("$G", "KV_b")
	eventually(t, "it says whom it waits for", func() bool {
		err := s.Healthy()
		return err != nil && strings.Contains(err.Error(), "do not answer: \""+c.servers[homes[0]].opts.Name)
	})
	if s.health.state() != repair.Sound {
		t.Fatal("it is frozen")
	}
	c.start(homes[0])
	c.formed(homes[0])
	c.settled("KV_b", 2)
	c.has(homes[0])
}

// An earlier release has started a reform of a group of two, one of which has lost its log. The server with all
// acknowledged writes loses power at each step of the reform, and must always come back with all of them.
func TestAllMembersRecoveryCrashEveryStep(t *testing.T) {
	var left []vfs.FS
	var before *meta.Stream
	var source int
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		for i := range c.fs {
			c.fs[i] = simfs.New(uint64(i+1), simfs.Journal)
		}
		c.startAll()
		before = c.replicated(2)
		homes := c.homes("KV_b")
		c.freeze(homes[1])
		damageTail(t, c, homes[0])
		left, source = c.fs, homes[1]
	})

	const stepsMax = 20
	interrupted := 0
	for step := 1; step <= stepsMax; step++ {
		runInBubble(t, fmt.Sprint(step), func(t *testing.T) {
			if reformUntil(t, left, before, source, step) {
				interrupted++
			}
		})
	}
	t.Logf("%d steps were interrupted", interrupted)
	if interrupted < 8 || interrupted == stepsMax {
		t.Errorf("%d of %d steps were interrupted: not all were met, or hardly any", interrupted, stepsMax)
	}
}

// reformUntil cuts the power of the server with the best log at the given step, if the reform has that many, and
// restarts it.
func reformUntil(t *testing.T, left []vfs.FS, before *meta.Stream, source, step int) (interrupted bool) {
	c := prepareTrio(t, len(left))
	c.more = func(o *Options) {
		soon(o)
		o.OnFatal = func(error) {} // A server without power fails, as expected.
	}
	for i := range c.fs {
		c.fs[i] = left[i].(*simfs.FS).CrashClone(simfs.Everything, uint64(step))
	}
	disk := c.fs[source].(*simfs.FS)
	var begun, gone atomic.Bool
	var ops atomic.Int64
	disk.SetHook(func(op simfs.Op) error {
		// Count the steps that make something durable, starting at the proposal.
		if begun.Load() && !strings.Contains(op.Path, "/meta/") && (strings.HasPrefix(op.Kind, "sync") || strings.HasPrefix(op.Kind, "re") && op.Kind != "read") {
			if ops.Add(1) >= int64(step) {
				gone.Store(true)
			}
		}
		if gone.Load() {
			return errDiskGone
		}
		return nil
	})
	c.startAll()
	c.says(source, "half of its replicas are lost")
	c.metaReady() // It can do without the source then.
	begun.Store(true)
	c.reform((source+1)%len(c.servers), before, before.Replicas[1].ID)
	eventually(t, "an end, or no power", func() bool {
		s := c.servers[source].Stream("$G", "KV_b")
		return gone.Load() || s != nil && s.Assignment().Reformed > 0 && s.Healthy() == nil
	})
	if gone.Load() {
		c.servers[source].Close()
		disk.SetHook(nil)
		c.fs[source] = disk.CrashClone(simfs.Outcome(step%4), uint64(step))
		c.start(source)
		c.formed(source)
	}
	interrupted = gone.Load()
	disk.SetHook(nil)
	c.settled("KV_b", 2)
	c.has(source)
	c.putAnywhere(0, "KV_b", "$KV.b.k", "later")
	return interrupted
}

// A replica that recovery reports as kept serves afterwards, whatever it was waiting for.
func TestRecoverEndsQuarantine(t *testing.T) {
	for _, marking := range []string{frozenMarking, suspectMarking} {
		runInBubble(t, marking, func(t *testing.T) {
			c := newTrio(t, 3)
			c.replicated(3)
			engine := c.engineOn(0, "KV_b")
			c.stopAll()
			c.leaveMark(0, engine+marking, "{}")
			if got := c.recoverFrom(0).outcome("KV_b"); got != OutcomeKept {
				t.Fatal(got)
			}
			if c.marked(0, marking) {
				t.Fatal("it is marked still")
			}
			c.start(0)
			c.formed(0)
			c.has(0)
			c.putAnywhere(0, "KV_b", "$KV.b.k0", "later")
		})
	}
}

// One of the replicas that lost their logs is already being replaced. Its successor has no vote yet, so the old vote
// still counts as lost.
func TestQuorumLossAmidReplacement(t *testing.T) { synctest.Test(t, testQuorumLossAmidReplacement) }

func testQuorumLossAmidReplacement(t *testing.T) {
	c := prepareTrio(t, 5)
	c.more = soon
	c.startAll()
	before := c.replicated(4)
	homes := c.homes("KV_b")
	c.garble(homes[0], homes[1])
	lost := func(i int) bool {
		s := c.servers[i].Stream("$G", "KV_b")
		return s != nil && s.health.state().NeedsLog()
	}
	eventually(t, "two are lost", func() bool { return lost(homes[0]) && lost(homes[1]) })
	c.metaReady()
	told, err := call(t, func(done func(any, error)) {
		c.servers[homes[0]].ProposeMeta(meta.Encode(meta.KindReplicaLost, &meta.ReplicaLost{
			Account: "$G", Name: "KV_b", Group: before.Group, Replica: before.Replicas[0].ID,
		}), WaiterFunc(done))
	})
	if err != nil || told.(*meta.Result).Stream == nil || told.(*meta.Result).Stream.Plan == nil {
		t.Fatalf("%+v, %v", told, err)
	}
	eventually(t, "it makes way", func() bool { return !lost(homes[0]) })
	c.servers[homes[2]].Close() // It forgets what was reported before.
	c.start(homes[2])
	c.says(homes[2], "half of its replicas are lost")
}
