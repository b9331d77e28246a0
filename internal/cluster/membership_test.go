package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// load puts keys of their own through each server until it is stopped, and then checks that all that was
// acknowledged is there.
type load struct {
	c       *trio
	name    string
	stop    func()        // ends the writers and waits for them
	writing chan struct{} // a slot for each write; waiting for a mutex would stop the fake clock
	writers sync.WaitGroup
	mu      sync.Mutex
	acked   map[string]string
}

func (c *trio) load(name string) *load {
	l := &load{c: c, name: name, writing: make(chan struct{}, len(c.servers)), acked: map[string]string{}}
	ctx, cancel := context.WithCancel(c.t.Context())
	l.stop = func() { cancel(); l.writers.Wait() }
	c.t.Cleanup(l.stop)
	for i := range c.servers {
		l.writers.Go(func() { l.write(ctx, i) })
	}
	return l
}

func (l *load) write(ctx context.Context, server int) {
	for n := 0; ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Millisecond):
		}
		subject, value := fmt.Sprintf("$KV.b.s%d-%d", server, n), fmt.Sprint("v", n)
		l.c.mu.Lock()
		s := l.c.servers[server].Stream("$G", l.name)
		l.c.mu.Unlock()
		if s == nil {
			continue
		}
		done := make(chan struct{})
		l.writing <- struct{}{}
		s.Propose(stream.AppendPublish(nil, subject, nil, []byte(value)), WaiterFunc(func(result any, err error) {
			if err == nil && result.(*stream.Result).Err == nil {
				l.mu.Lock()
				l.acked[subject] = value
				l.mu.Unlock()
			}
			close(done)
		}))
		select {
		case <-done:
			<-l.writing
		case <-time.After(20 * time.Second):
			<-l.writing
			l.c.t.Errorf("server %d: no outcome of a write", server)
			return
		}
	}
}

// settled is trio.settled with the writers paused: under load, replicas are at the same index only by chance.
func (l *load) settled(n int) *meta.Stream {
	l.c.t.Helper()
	for range cap(l.writing) {
		l.writing <- struct{}{}
		defer func() { <-l.writing }()
	}
	return l.c.settled(l.name, n)
}

// end stops the load, waits until the stream has settled on n replicas, and looks everything up in each.
func (l *load) end(n int) {
	l.c.t.Helper()
	l.stop()
	l.settled(n)
	for i, server := range l.c.servers {
		s := server.Stream("$G", l.name)
		if s.Machine() == nil {
			continue
		}
		lost := 0
		for subject, value := range l.acked {
			if v, err := get(l.c.t, s, subject); err != nil || v != value {
				lost++
			}
		}
		if lost > 0 {
			l.c.t.Errorf("server %d lacks %d of %d writes that were acknowledged", i, lost, len(l.acked))
		}
	}
	if len(l.acked) < 20 {
		l.c.t.Errorf("only %d writes were acknowledged: there was no load", len(l.acked))
	}
	l.c.t.Logf("%d writes acknowledged", len(l.acked))
}

// known waits until all servers know of a stream.
func (c *trio) known(name string) {
	c.t.Helper()
	for i, s := range c.servers {
		eventually(c.t, fmt.Sprintf("server %d knows %s", i, name), func() bool { return s.Stream("$G", name) != nil })
	}
}

// Replicas are added before others are removed, and in one change of membership, so that nothing is lost
// and the stream serves all the while.
func TestScaleUnderLoad(t *testing.T) { synctest.Test(t, testScaleUnderLoad) }

func testScaleUnderLoad(t *testing.T) {
	c := newTrio(t, 5)
	create(t, c.servers[0], bucket("b", 1, api.FileStorage))
	c.known("KV_b")
	l := c.load("KV_b")
	for _, n := range []int{3, 5, 3, 1} {
		if _, err := call(t, func(done func(*Stream, error)) {
			c.servers[2].UpdateStream("$G", bucket("b", n, api.FileStorage), noLimits, done)
		}); err != nil {
			t.Fatalf("to %d: %v", n, err)
		}
		eventually(t, fmt.Sprintf("%d replicas", n), func() bool {
			a := c.servers[1].Stream("$G", "KV_b").Assignment()
			return a.Plan == nil && len(a.Replicas) == n
		})
	}
	l.end(1)
}

// The trap: a leader that is lost between two steps of a change leaves the group in a joint state, or with a
// member that nobody promotes. Whoever leads next takes the next step from what is. The leader is
// lost at more and more moments after a move was decided.
func TestJointChangeCrashEveryStep(t *testing.T) { synctest.Test(t, testJointChangeCrashEveryStep) }

func testJointChangeCrashEveryStep(t *testing.T) {
	c := newTrio(t, 4)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.known("KV_b")
	l := c.load("KV_b")
	for i, wait := range []time.Duration{0, 100 * time.Millisecond, 200 * time.Millisecond, 300 * time.Millisecond, 450 * time.Millisecond} {
		lead := c.leaderOf("KV_b")
		eventually(t, fmt.Sprintf("move %d is decided", i), func() bool { // The fourth may not be back yet.
			// Off one that does not lead. It is chosen each time: the last move may not have ended here yet.
			a := c.servers[lead].Stream("$G", "KV_b").Assignment()
			j := slices.IndexFunc(a.Replicas, func(r meta.Replica) bool { return r.Server != c.servers[lead].ServerID() })
			from := c.servers[lead].PeerName(a.Replicas[j].Server)
			_, err := call(t, func(done func(any, error)) {
				c.servers[lead].Stream("$G", "KV_b").RemovePeer(from, nil, func(err error) { done(nil, err) })
			})
			return err == nil
		})
		time.Sleep(wait)
		c.crash(lead)
		eventually(t, "three replicas, and no change under way", func() bool {
			s := c.servers[lead].Stream("$G", "KV_b")
			return s != nil && s.Assignment().Plan == nil && len(s.Assignment().Replicas) == 3 && s.Healthy() == nil
		})
	}
	l.end(3)
}

// crash ends a server and starts it again on the same disk.
func (c *trio) crash(i int) {
	c.t.Helper()
	c.servers[i].Close()
	c.start(i)
	c.formed(i)
}

// The trap: a server that comes back after its replica was moved, and cannot reach anybody, takes what it
// has for an orphan. It removes nothing before it has read the decision.
func TestRemovedReplicaCleansOnlyByTombstone(t *testing.T) {
	synctest.Test(t, testRemovedReplicaCleansOnlyByTombstone)
}

func testRemovedReplicaCleansOnlyByTombstone(t *testing.T) {
	c := newTrio(t, 4)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
	a := c.settled("KV_b", 3)
	away := slices.IndexFunc(c.servers, func(s *Cluster) bool {
		return s.ServerID() == a.Replicas[2].Server
	})
	engine := fmt.Sprintf("data/streams/%s", engineName(c.servers[away].Stream("$G", "KV_b").id, a.Replicas[2].ID))
	name := c.servers[away].opts.Name
	c.servers[away].Close()
	stays := c.servers[(away+1)%4]
	eventually(t, "the move is decided", func() bool {
		_, err := call(t, func(done func(any, error)) {
			stays.Stream("$G", "KV_b").RemovePeer(name, nil, func(err error) { done(nil, err) })
		})
		return err == nil || errors.Is(err, api.ErrPeerNotMember) // An attempt of unknown outcome has moved it.
	})
	eventually(t, "the move is done", func() bool {
		a := stays.Stream("$G", "KV_b").Assignment()
		return a.Plan == nil && !on(stays, "KV_b", c.servers[away].ServerID())
	})
	for i, s := range c.servers {
		if i != away {
			s.Close()
		}
	}
	c.start(away)
	c.formed(away)
	time.Sleep(time.Second)
	if _, err := c.fs[away].Stat(engine); err != nil {
		t.Fatalf("removed by a server that could ask nobody: %v", err)
	}
	for i := range c.servers {
		if i != away {
			c.start(i)
		}
	}
	eventually(t, "the old replica is gone", func() bool {
		_, err := c.fs[away].Stat(engine)
		return err != nil
	})
	c.settled("KV_b", 3)
}

// The trap: data that the meta group does not know of, because what it knows was damaged or is old, are
// removed as orphans. Nothing is removed because it is not known.
func TestNoOrphanDeletion(t *testing.T) { synctest.Test(t, testNoOrphanDeletion) }

func testNoOrphanDeletion(t *testing.T) {
	fs := vfs.NewMem()
	c := start(t, Options{FS: fs, Name: "n"})
	create(t, c, bucket("b", 1, api.FileStorage))
	c.Close()
	const orphan = "data/streams/g900-r901"
	if err := fs.MkdirAll(orphan, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := durable.Replace(fs, filepath.Join(orphan, "data"), ".new", []byte("precious")); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		c = start(t, Options{FS: fs, Name: "n"})
		waitStream(t, c, "KV_b")
		create(t, c, bucket("c", 1, api.FileStorage))
		if _, err := call(t, func(done func(any, error)) {
			c.DeleteStream("$G", "KV_c", func(_ *meta.Stream, err error) { done(nil, err) })
		}); err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	if b, err := host.ReadFile(fs, orphan+"/data"); err != nil || string(b) != "precious" {
		t.Fatalf("%q %v", b, err)
	}
}

// A server that is to stop leads nothing any more before it does.
func TestDrainMovesAllLeaders(t *testing.T) { synctest.Test(t, testDrainMovesAllLeaders) }

func testDrainMovesAllLeaders(t *testing.T) {
	c := newTrio(t, 3)
	const streams = 6
	for i := range streams {
		create(t, c.servers[0], bucket(fmt.Sprint("b", i), 3, api.FileStorage))
		c.settled(fmt.Sprint("KV_b", i), 3)
	}
	for i := range c.servers {
		c.putAnywhere(i, "KV_b0", "$KV.b0.k", "v")
	}
	for _, s := range c.servers {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		began := time.Now()
		s.HandOver(ctx)
		cancel()
		for _, g := range s.groups() {
			if g.leads() {
				t.Errorf("%s leads group %d still, %s later", s.opts.Name, g.id, time.Since(began))
			}
		}
	}
}

// The trap: a removal is answered before it is decided, the operator destroys the disk, and the cluster goes
// on counting with it. It is answered when a majority has it, and not at all without one.
func TestPeerRemoveAnswersAfterCommit(t *testing.T) {
	synctest.Test(t, testPeerRemoveAnswersAfterCommit)
}

func testPeerRemoveAnswersAfterCommit(t *testing.T) {
	c := newTrio(t, 3)
	gone := c.servers[2].ServerID()
	c.servers[2].Close()
	c.servers[1].Close()
	answered := make(chan error, 1)
	c.servers[0].RemoveServer(gone, func(err error) { answered <- err })
	if err := <-answered; err == nil {
		t.Fatal("answered without a majority")
	}
	c.start(1)
	c.formed(1)
	insist(t, "the server is removed", func(done func(error)) { c.servers[0].RemoveServer(gone, done) })
	insist(t, "a read of the meta group", c.servers[1].ReadMeta)
	if s := c.servers[1].Meta().Server(gone); !s.Removed {
		t.Error("answered, and another server does not know of it")
	}
}

// A move can be cancelled until it is done, also when the group has changed its members already: then it goes back to those that there were.
func TestCancelledMoveGoesBack(t *testing.T) { synctest.Test(t, testCancelledMoveGoesBack) }

func testCancelledMoveGoesBack(t *testing.T) {
	c := prepareTrio(t, 4)
	disks := c.spoilers()
	c.startAll()
	c.formatRecorded()
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.known("KV_b")
	l := c.load("KV_b")
	for i, late := range []bool{true, false, true, false} {
		was := l.settled(3)
		target := disks[slices.IndexFunc(c.servers, func(s *Cluster) bool { return !on(s, "KV_b", s.ServerID()) })]
		if !late {
			target.left.Store(1 << 30) // The move cannot finish before it is cancelled.
		}
		s := c.servers[i].Stream("$G", "KV_b")
		away := was.Replicas[i%3]
		if _, err := call(t, func(done func(any, error)) {
			s.RemovePeer(s.c.PeerName(away.Server), nil, func(err error) { done(nil, err) })
		}); err != nil {
			t.Fatal(err)
		}
		changed := func(c *Cluster) bool {
			r := c.Stream("$G", "KV_b").rep.Load()
			return r != nil && r.Status().Leading && !slices.Contains(r.Status().Conf.GetVoters(), away.ID)
		}
		eventually(t, "the change of members", func() bool { return !late || slices.ContainsFunc(c.servers, changed) })
		another := c.servers[(i+1)%4].Stream("$G", "KV_b") // It may not have heard of the move yet.
		_, err := call(t, func(done func(any, error)) { another.CancelMove(func(err error) { done(nil, err) }) })
		target.left.Store(0)
		eventually(t, "no change under way", func() bool { return s.Assignment().Epoch > was.Epoch && s.Assignment().Plan == nil })
		if back := slices.Contains(s.Assignment().Replicas, away); back != (err == nil) || !late && err != nil {
			t.Errorf("late %v: cancelled: %v, back on its server: %v", late, err, back)
		}
	}
	l.end(3)
}

// After a start a server may not know yet that a replica was removed, with its log and its storage. To begin it again would be to forget what it had
// voted for.
func TestNoReplicaBeginsAgainTooEarly(t *testing.T) {
	synctest.Test(t, testNoReplicaBeginsAgainTooEarly)
}

func testNoReplicaBeginsAgainTooEarly(t *testing.T) {
	c := newTrio(t, 3).servers[0]
	s := create(t, c, bucket("b", 3, api.FileStorage))
	removed := &Stream{key: s.key}
	removed.group = newGroup(c, 1<<40, s.shard, removed)
	store, err := c.stores.get(storeFile)
	if err != nil {
		t.Fatal(err)
	}
	l := &local{id: 1, name: "removed"}
	if l.engine, err = store.Open(l.name, storage.Options{}); err != nil {
		t.Fatal(err)
	}
	defer l.engine.Close()
	eventually(t, "the meta group is known", c.reconciler.current.Load)
	c.reconciler.current.Store(false)
	if err := c.reconciler.beginStreamLog(removed, l, host.GenesisEntry([]uint64{1, 2, 3})); !errors.Is(err, errTooEarly) {
		t.Errorf("begun before it is known whether it was removed: %v", err)
	}
	c.reconciler.current.Store(true)
	if err := c.reconciler.beginStreamLog(removed, l, host.GenesisEntry([]uint64{1, 2, 3})); err != nil {
		t.Errorf("not begun when it is known: %v", err)
	}
	c.reconciler.current.Store(false)
	if err := host.WriteLog(c.Log, replica.Joining(removed.id)); err != nil {
		t.Fatal(err)
	}
	if err := c.reconciler.beginStreamLog(removed, l, replica.Entry{}); !errors.Is(err, errTooEarly) {
		t.Errorf("begun on a log that may be its successor's: %v", err)
	}
}

// A server that leads may not have heard yet that a plan is over, and go on with it. Whoever leads then has the group get back the members that it is to
// have: the others are removed, and the group would depend on them.
func TestMembersWithoutPlanAreThoseDecided(t *testing.T) {
	synctest.Test(t, testMembersWithoutPlanAreThoseDecided)
}

func testMembersWithoutPlanAreThoseDecided(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
	c.settled("KV_b", 3)
	conf := func() (r *replica.Replica, shard *replica.Shard, voters []uint64) {
		for _, s := range c.servers {
			if st := s.Stream("$G", "KV_b"); st.leads() {
				r = st.rep.Load()
				return r, st.shard, r.Status().Conf.GetVoters()
			}
		}
		return nil, nil, nil
	}
	leader, shard, all := conf()
	other := all[slices.IndexFunc(all, func(id uint64) bool { return id != leader.ID() })]
	shard.Call(func() {
		if err := leader.ProposeConf(&pb.ConfChangeV2{
			Transition: pb.ConfChangeTransitionJointImplicit.Enum(),
			Changes:    []*pb.ConfChangeSingle{{Type: pb.ConfChangeRemoveNode.Enum(), NodeId: &other}},
		}); err != nil {
			t.Error(err)
		}
	})
	eventually(t, "another membership than what was decided", func() bool { return len(leader.Status().Conf.GetVoters()) == 2 })
	eventually(t, "the one that was decided", func() bool {
		_, _, voters := conf()
		return len(voters) == 3 && slices.Contains(voters, other)
	})
	c.putAnywhere(1, "KV_b", "$KV.b.k", "w")
	c.settled("KV_b", 3)
}

// A leader stalls with a put in flight, and goes on only when another one has had it removed. The put is answered.
func TestRemovedReplicaAnswersItsLastPut(t *testing.T) {
	synctest.Test(t, testRemovedReplicaAnswersItsLastPut)
}

func testRemovedReplicaAnswersItsLastPut(t *testing.T) {
	c := newTrio(t, 4)
	out, lead := outsider(t, c)
	s := known(t, lead)
	answer, resume := make(chan error, 1), make(chan struct{})
	s.Publish(&stream.Proposal{Subject: "$KV.b.k", Data: []byte("v")}, WaiterFunc(func(_ any, err error) { answer <- err }))
	synctest.Wait()
	s.shard.Call(func() { <-resume })
	func() {
		defer close(resume)
		insist(t, "the move", func(done func(error)) { known(t, out).RemovePeer(out.PeerName(lead.ServerID()), nil, done) })
		eventually(t, "the replica is to go", func() bool {
			_, stays := s.Assignment().On(lead.ServerID())
			return !stays
		})
		if synctest.Wait(); len(answer) > 0 {
			t.Fatal("the put is not in flight")
		}
	}()
	if err := <-answer; err != nil {
		t.Error(err)
	}
}

// A successor that stands still does not leave the lead with a server that is about to go.
func TestDrainTriesAnotherSuccessor(t *testing.T) {
	for next := 1; next <= 2; next++ { // One of them is the first choice.
		runInBubble(t, fmt.Sprint(next), func(t *testing.T) {
			c := newTrio(t, 3)
			create(t, c.servers[0], bucket("b", 3, api.FileStorage))
			c.settled("KV_b", 3)
			lead := c.leaderOf("KV_b")
			time.Sleep(500 * time.Millisecond) // The leader has heard of both.
			c.servers[(lead+next)%3].Stream("$G", "KV_b").shard.Call(func() { time.Sleep(8 * time.Second) })
			ctx, cancel := context.WithTimeout(t.Context(), HandOverTimeout)
			defer cancel()
			if c.servers[lead].HandOver(ctx); c.servers[lead].Stream("$G", "KV_b").leads() {
				t.Error("it leads still")
			}
		})
	}
}

// The server that a replica moves to is removed, and there is no other: the one that it was to leave keeps it, or gets a new one if
// it has lost it meanwhile.
func TestMoveWithoutDestinationEnds(t *testing.T) {
	for name, kind := range map[string]api.StorageKind{"kept": api.FileStorage, "lost": api.MemoryStorage} {
		runInBubble(t, name, func(t *testing.T) {
			c := newTrio(t, 4)
			c.formatRecorded()
			out, lead := outsiderOf(t, c, bucket("b", 3, kind))
			c.compactLogs("KV_b", "$KV.b.k")
			from := slices.IndexFunc(c.servers, func(s *Cluster) bool { return s != out && s != lead })
			s := known(t, lead)
			before := s.Assignment()
			was, _ := before.On(c.servers[from].ServerID())
			out.Close()
			time.Sleep(5 * time.Second) // It may have led the meta group.
			insist(t, "the move", func(done func(error)) { lead.placer.MoveReplica(before, was.ID, out.ServerID(), false, done) })
			c.servers[from].Close()
			c.start(from)
			time.Sleep(10 * time.Second)
			insist(t, "the removal", func(done func(error)) { lead.RemoveServer(out.ServerID(), done) })
			eventually(t, "the plan ends", func() bool { return s.Assignment().Plan == nil })
			after := s.Assignment()
			if is, ok := after.On(was.Server); !ok || len(after.Replicas) != 3 || (is == was) != (kind == api.FileStorage) {
				t.Errorf("the replicas were %v, and are %v", before.Replicas, after.Replicas)
			}
		})
	}
}
