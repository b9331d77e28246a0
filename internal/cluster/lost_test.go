package cluster

import (
	"errors"
	"fmt"
	"io"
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
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// spoil changes a byte in the middle of a file.
func spoil(t *testing.T, fsys vfs.FS, path string) {
	t.Helper()
	b, err := host.ReadFile(fsys, path)
	if err != nil || len(b) == 0 {
		t.Fatalf("%s: %d bytes, %v", path, len(b), err)
	}
	b[len(b)/2] ^= 0x40
	f, err := fsys.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Write(b); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

// filesBelow lists the files below a directory, with their paths.
func filesBelow(t *testing.T, fsys vfs.FS, dir string) (all []string) {
	t.Helper()
	names, err := fsys.List(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		path := fsys.PathJoin(dir, name)
		if st, err := fsys.Stat(path); err == nil && st.IsDir() {
			all = append(all, filesBelow(t, fsys, path)...)
		} else {
			all = append(all, path)
		}
	}
	return all
}

// settled waits until all servers agree that the stream has n replicas and no plan, those hold the same, and no other is left.
// Nothing may write to the stream meanwhile, see load.settled.
func (c *trio) settled(name string, n int) *meta.Stream {
	c.t.Helper()
	var a *meta.Stream
	eventually(c.t, fmt.Sprintf("%d replicas that are equal", n), func() bool {
		var digests []Digest
		for i, s := range c.servers {
			st := s.Stream("$G", name)
			if st == nil {
				return false
			}
			now := st.Assignment()
			if now.Plan != nil || i > 0 && (now.Group != a.Group || now.Epoch != a.Epoch) {
				return false
			}
			a = now
			if _, has := a.On(s.ServerID()); !has {
				if st.Machine() != nil {
					return false
				}
				continue
			}
			d, err := st.Digest()
			if err != nil || st.Healthy() != nil {
				return false
			}
			digests = append(digests, d)
		}
		for _, d := range digests {
			if d != digests[0] {
				return false
			}
		}
		return len(a.Replicas) == n && len(digests) == n
	})
	return a
}

// compactLogs puts until more log entries are there than stay behind for members that are a little late, and
// has all replicas give up the beginning of their logs.
func (c *trio) compactLogs(name, subject string) {
	c.t.Helper()
	for i := range 1100 {
		c.putAnywhere(i%3, name, subject, fmt.Sprint(i))
	}
	for _, s := range c.servers {
		st := s.Stream("$G", name)
		if st.hasNoReplica() {
			continue
		}
		eventually(c.t, "the beginning of the log is given up", func() bool { // One that is late has less to give up yet.
			if err := st.Machine().Checkpoint(); err != nil {
				c.t.Fatal(err)
			}
			st.shard.Call(st.rep.Load().Compact)
			log, _ := s.Log.State(st.id)
			return log.First > replica.GenesisIndex+1
		})
	}
}

// A replica that is quarantined stays so, also if this server is started again before anybody could
// replace it, and also if its files look well by then.
func TestQuarantineOutlastsRestart(t *testing.T) { synctest.Test(t, testQuarantineOutlastsRestart) }

func testQuarantineOutlastsRestart(t *testing.T) {
	c, disk := prepareTrio(t, 3), simfs.New(1, simfs.Journal)
	var full atomic.Bool
	disk.SetHook(func(op simfs.Op) error {
		if full.Load() && strings.Contains(op.Path, host.DamagedDir) {
			return errors.New("no room")
		}
		return nil
	})
	c.fs[1] = disk
	c.startAll()
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.putAnywhere(1, "KV_b", "$KV.b.k", "v")
	c.settled("KV_b", 3)
	s := c.servers[1].Stream("$G", "KV_b")
	was, _ := s.Assignment().On(c.servers[1].ServerID())
	for _, other := range []int{0, 2} {
		c.servers[other].Close()
	}
	full.Store(true)
	c.servers[1].repairer.markLost(s, was.ID, io.ErrUnexpectedEOF)
	full.Store(false)
	eventually(t, "a mark, now that there is room", func() bool { return c.marked(1, lostMarking) })
	c.servers[1].Close()
	c.start(1)
	c.formed(1)
	eventually(t, "the stream is known", func() bool { return c.servers[1].Stream("$G", "KV_b") != nil })
	if s := c.servers[1].Stream("$G", "KV_b"); s.rep.Load() != nil || s.health.state() != repair.Lost || s.Healthy() == nil {
		t.Fatalf("replica %d runs again", was.ID)
	}
	c.start(0)
	c.start(2)
	c.settled("KV_b", 3)
	if now, _ := c.servers[1].Stream("$G", "KV_b").Assignment().On(c.servers[1].ServerID()); now.ID == was.ID {
		t.Fatal("the old id is used again")
	}
}

// An earlier release left the mark of a suspect beside that of the loss. A start makes one record of them.
func TestMarksOfEarlierReleaseAreMerged(t *testing.T) {
	synctest.Test(t, testMarksOfEarlierReleaseAreMerged)
}

func testMarksOfEarlierReleaseAreMerged(t *testing.T) {
	c := newTrio(t, 3)
	c.replicated(3)
	engine, was := c.engineOn(1, "KV_b"), c.memberOf(1, "KV_b")
	c.servers[1].Close()
	c.leaveMark(1, engine+suspectMarking, "entries are damaged\n")
	c.leaveMark(1, engine+lostMarking, "and more\n")
	c.start(1)
	c.settled("KV_b", 3)
	if c.memberOf(1, "KV_b") == was || c.marked(1, suspectMarking) || !c.marked(1, lostMarking) {
		t.Errorf("replica %d is now %d, with files %v", was, c.memberOf(1, "KV_b"), filesBelow(t, c.fs[1], "data/"+host.DamagedDir))
	}
}

// What is kept in memory does not survive the process, but what it voted and acknowledged must not be
// forgotten: a restarted replica whose log does not reach back comes under a new id. If a majority is
// restarted at once the stream begins anew, as storage: memory says, and serves.
func TestMemoryReplicaAfterRestart(t *testing.T) { synctest.Test(t, testMemoryReplicaAfterRestart) }

func testMemoryReplicaAfterRestart(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("m", 3, api.MemoryStorage))
	for i := range 30 {
		c.putAnywhere(i%3, "KV_m", fmt.Sprintf("$KV.m.k%d", i), "v")
	}
	c.compactLogs("KV_m", "$KV.m.x")
	before := c.settled("KV_m", 3)
	was, _ := before.On(c.servers[2].ServerID())
	c.servers[2].Close()
	c.start(2)
	c.formed(2)
	eventually(t, "another replica in its place", func() bool {
		now, ok := c.servers[0].Stream("$G", "KV_m").Assignment().On(c.servers[2].ServerID())
		return ok && now.ID != was.ID
	})
	c.settled("KV_m", 3)
	s := waitStream(t, c.servers[2], "KV_m")
	if v, err := get(t, s, "$KV.m.x"); err != nil || v != "1099" {
		t.Fatalf("after one restart: %q %v", v, err)
	}

	c.compactLogs("KV_m", "$KV.m.x")
	for i := range c.servers {
		c.servers[i].Close()
	}
	for i := range c.servers {
		c.start(i)
	}
	for i := range c.servers {
		c.formed(i)
	}
	eventually(t, "the stream serves again", func() bool {
		s := c.servers[0].Stream("$G", "KV_m")
		if s == nil || s.Machine() == nil {
			return false
		}
		r, err := put(t, s, "$KV.m.k", "anew")
		return err == nil && r.Err == nil
	})
	c.settled("KV_m", 3)
}

// A stream whose only replica does not open keeps nobody waiting: who asks hears at once, and health says
// why.
func TestOnlyReplicaDamagedSaysSo(t *testing.T) { synctest.Test(t, testOnlyReplicaDamagedSaysSo) }

func testOnlyReplicaDamagedSaysSo(t *testing.T) {
	fsys := vfs.NewMem()
	c := start(t, Options{FS: fsys})
	create(t, c, bucket("b", 1, api.FileStorage))
	create(t, c, bucket("well", 1, api.FileStorage))
	was := c.Stream("$G", "KV_b").Assignment()
	engine := engineName(c.Stream("$G", "KV_b").id, was.Replicas[0].ID)
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	for _, path := range filesBelow(t, fsys, "data/streams/"+engine) {
		spoil(t, fsys, path)
	}
	c = start(t, Options{FS: fsys})
	for _, name := range []string{"KV_b", "KV_well"} {
		found := make(chan error, 1)
		began := time.Now()
		c.FindStream("$G", name, func(s *Stream, err error) { found <- err })
		if err := <-found; err != nil || time.Since(began) > readyTimeout/2 {
			t.Errorf("%s: %v after %s", name, err, time.Since(began))
		}
	}
	if err := c.Stream("$G", "KV_b").Healthy(); err == nil || !strings.Contains(err.Error(), "is damaged") {
		t.Errorf("health: %v", err)
	}
	eventually(t, "the other one is well", func() bool { return c.Stream("$G", "KV_well").Healthy() == nil })
}

// The only replica of a stream in memory begins anew when its server does: whoever it was that began the stream, and only if
// it is the only one still, as far as anybody can tell. Else others may have what it held.
func TestSoleReplicaInMemoryBeginsEmpty(t *testing.T) {
	synctest.Test(t, testSoleReplicaInMemoryBeginsEmpty)
}

func testSoleReplicaInMemoryBeginsEmpty(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("m", 3, api.MemoryStorage))
	c.known("KV_m")
	for range 2 { // From a first member, and from one that joined.
		c.putAnywhere(0, "KV_m", "$KV.m.k", "v")
		if _, err := call(t, func(done func(*Stream, error)) {
			c.servers[0].UpdateStream("$G", bucket("m", 1, api.MemoryStorage), noLimits, done)
		}); err != nil {
			t.Fatal(err)
		}
		a := c.settled("KV_m", 1)
		on := slices.IndexFunc(c.servers, func(s *Cluster) bool { return s.ServerID() == a.Replicas[0].Server })
		for _, s := range c.servers {
			s.Close()
		}
		c.start(on)
		c.formed(on)
		eventually(t, "the stream is known", func() bool { return c.servers[on].Stream("$G", "KV_m") != nil })
		time.Sleep(500 * time.Millisecond)
		if s := c.servers[on].Stream("$G", "KV_m"); s.rep.Load() != nil {
			t.Error("it begins anew without having heard of anybody")
		}
		for i := range c.servers {
			if i != on {
				c.start(i)
				c.formed(i)
			}
		}
		c.metaReady()
		c.known("KV_m")
		if r := c.putAnywhere(0, "KV_m", "$KV.m.k", "v"); r.Seq < api.RevisionJump {
			t.Errorf("it goes on at revision %d", r.Seq)
		}
		if _, err := call(t, func(done func(any, error)) {
			c.servers[on].Stream("$G", "KV_m").RemovePeer(c.servers[on].opts.Name, nil, func(err error) { done(nil, err) })
		}); err != nil {
			t.Fatal(err)
		}
		eventually(t, "it moves", func() bool {
			a := c.servers[0].Stream("$G", "KV_m").Assignment()
			return a.Plan == nil && a.Replicas[0].Server != c.servers[on].ServerID()
		})
	}
}
