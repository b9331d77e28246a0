package cluster

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// termsAlone is how many terms goAlone skips.
const termsAlone = 5

// goAlone makes a server's replica the only one of its group, as that takes itself for after a change of membership was
// forgotten, and stops the server for it. The others do not know.
func (c *trio) goAlone(server int, stream string) {
	t := c.t
	t.Helper()
	a := c.servers[server].Stream("$G", stream).Assignment()
	on, _ := a.On(c.servers[server].ServerID())
	c.servers[server].Close()
	r := &recovery{c: New(Options{FS: c.fs[server], Dir: "data", Logger: logger(t)}), report: &Recovery{}}
	if err := r.open(); err != nil {
		t.Fatal(err)
	}
	if err := r.c.openFiles(r.c.Identity()); err != nil {
		t.Fatal(err)
	}
	s := &Stream{key: meta.Key{Account: "$G", Name: stream}}
	s.group = newGroup(r.c, wal.GroupID(a.Group), nil, s)
	s.assign.Store(a)
	l := &local{id: on.ID, kind: storeOf(&a.Config), name: engineName(s.id, on.ID)}
	if err := r.openReplica(s, l); err != nil {
		t.Fatal(err)
	}
	u, err := replica.ForceSingle(r.c.Log, s.id, l.id, l.machine, l.machine.ApplyConf)
	if err != nil {
		t.Fatal(err)
	}
	// Its log ends in a term that the others cannot have at that index. Were the two the same by chance, Raft would go on behind
	// it: see TestForkBehindEqualPositions.
	u.Hard.Term += termsAlone
	u.Hard.Commit++
	u.Entries = append(u.Entries, wal.Entry{Index: u.Hard.Commit, Term: u.Hard.Term})
	written := make(chan error, 1)
	r.c.Log.Submit([]wal.Update{u}, func(err error) { written <- err })
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	if err := l.engine.Close(); err != nil {
		t.Fatal(err)
	}
	if err := r.c.Close(); err != nil {
		t.Fatal(err)
	}
}

// stoppedApart waits until a server has stopped its replica since it went on apart, and says so with names.
func (c *trio) stoppedApart(server int, stream string, others ...int) {
	c.t.Helper()
	eventually(c.t, "it stops", func() bool {
		s := c.servers[server].Stream("$G", stream)
		return s != nil && s.rep.Load() != nil && s.rep.Load().Status().Stopped != nil
	})
	err := c.servers[server].Stream("$G", stream).Healthy()
	wants := []string{"$G > " + stream, fmt.Sprintf("%q", fmt.Sprint("n", server)), "Recover from split brain"}
	for _, i := range others {
		wants = append(wants, fmt.Sprintf("%q", fmt.Sprint("n", i)))
	}
	for _, want := range wants {
		if err == nil || !strings.Contains(err.Error(), want) {
			c.t.Errorf("server %d: %v says nothing of %s", server, err, want)
		}
	}
}

// A replica that takes itself for the only one leads, and acknowledges what nobody else has. It is found, and stops; the
// others go on. What it has stays until somebody gives it up; then it is made anew.
func TestReplicaThatWentOnApartIsStopped(t *testing.T) {
	synctest.Test(t, testReplicaThatWentOnApartIsStopped)
}

func testReplicaThatWentOnApartIsStopped(t *testing.T) {
	c := prepareTrio(t, 3)
	c.more = func(o *Options) { o.CheckEvery = 500 * time.Millisecond }
	c.startAll()
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	create(t, c.servers[0], bucket("well", 3, api.FileStorage))
	for i := range 30 {
		c.putAnywhere(i%3, "KV_b", fmt.Sprintf("$KV.b.k%d", i), "v")
	}
	c.settled("KV_b", 3)
	c.goAlone(0, "KV_b")
	c.putAnywhere(1, "KV_b", "$KV.b.k", "of the majority")
	c.start(0)
	c.formed(0)
	c.stoppedApart(0, "KV_b")
	c.putAnywhere(1, "KV_b", "$KV.b.k", "later")
	for _, s := range c.servers[1:] { // Its higher term has caused an election, after which followers catch up again.
		eventually(t, s.opts.Name+" is healthy", func() bool { return s.Stream("$G", "KV_b").Healthy() == nil })
	}
	was := c.memberOf(0, "KV_b")

	// It stays so when the server is started again, until somebody says that it is not needed.
	c.servers[0].Close()
	c.start(0)
	c.formed(0)
	eventually(t, "the stream is known", func() bool { return c.servers[0].Stream("$G", "KV_b") != nil })
	saysParted := c.servers[0].Stream("$G", "KV_b").Healthy()
	if saysParted == nil || !strings.Contains(saysParted.Error(), "Recover from split brain") {
		t.Errorf("after a restart: %v", saysParted)
	}
	c.servers[0].Close()
	c.giveUp(0)
	c.start(0)
	c.formed(0)
	c.settled("KV_b", 3)
	if now := c.memberOf(0, "KV_b"); now == was {
		t.Errorf("replica %d is used again", was)
	}
	if v, err := get(t, waitStream(t, c.servers[0], "KV_b"), "$KV.b.k"); err != nil || v != "later" {
		t.Errorf("%q %v", v, err)
	}
	c.settled("KV_well", 3)
}

// Of two replicas that went on apart nobody can tell which is right: both stop, until somebody has chosen.
func TestTwoReplicasThatWentOnApart(t *testing.T) { synctest.Test(t, testTwoReplicasThatWentOnApart) }

func testTwoReplicasThatWentOnApart(t *testing.T) {
	c := prepareTrio(t, 3)
	c.more = func(o *Options) {
		o.CheckEvery, o.TrustLocalData = 500*time.Millisecond, true // Otherwise neither leads alone.
		o.Route.Tags = []string{map[bool]string{true: "pair", false: "other"}[o.Name != "n2"]}
	}
	c.startAll()
	cfg := bucket("b", 2, api.FileStorage)
	cfg.Placement = &api.Placement{Tags: []string{"pair"}}
	create(t, c.servers[0], cfg)
	for i := range 30 {
		c.putAnywhere(i%3, "KV_b", fmt.Sprintf("$KV.b.k%d", i), "v")
	}
	c.settled("KV_b", 2)
	c.goAlone(0, "KV_b")
	c.goAlone(1, "KV_b")
	for i := range 2 {
		c.start(i)
	}
	for i := range 2 {
		c.formed(i)
	}
	c.stoppedApart(0, "KV_b", 1)
	c.stoppedApart(1, "KV_b", 0)
	for _, s := range c.servers[:2] {
		s.Close()
	}
	c.giveUp(0)
	c.choose(1)
	for i := range 2 {
		c.start(i)
	}
	for i := range 2 {
		c.formed(i)
	}
	c.settled("KV_b", 2)
	c.putAnywhere(2, "KV_b", "$KV.b.k", "after")
}

// giveUp and choose decide on a server's one replica that is stopped by a split brain.
func (c *trio) giveUp(server int) { c.decide(server, Discard) }
func (c *trio) choose(server int) { c.decide(server, Keep) }

func (c *trio) decide(server int, d Decision) {
	c.t.Helper()
	err := Resolve(Options{FS: c.fs[server], Dir: "data", Logger: logger(c.t)}, func(all []*Conflict) error {
		if len(all) != 1 || all[0].Kind == consistency.ContentsDiffer {
			return fmt.Errorf("conflicts: %+v", all)
		}
		all[0].Decision = d
		return nil
	})
	if err != nil {
		c.t.Fatalf("server %d: %v", server, err)
	}
}

// A server of an earlier version is told nothing that it does not know: it would close the connection.
func TestStandingsAreForThoseWhoKnowThem(t *testing.T) {
	c := New(Options{})
	for server, g := range map[uint64]peers.Greeting{1: {Standings: true}, 2: {}, 3: {Standings: true}} {
		c.AcceptPeer(peer.Hello{Server: server, Name: fmt.Sprint(server)}, g)
		c.SetUp(server, server != 3)
	}
	servers, now := checkedServers{c.Host, c.Peers}, time.Now().Add(time.Minute)
	for server, want := range map[uint64]bool{1: true, 2: false, 3: false} {
		if got := servers.Peer(server).Wants(now, now.Add(-time.Second)); got != want {
			t.Errorf("server %d is told: %v", server, got)
		}
	}
	if servers.Peer(1).Wants(now.Add(-2*time.Second), now.Add(-time.Second)) {
		t.Error("a server is told again what it knows")
	}
	if met := servers.Peer(1).Since; !servers.Peer(1).Wants(met.Add(-2*time.Second), met.Add(-time.Second)) {
		t.Error("a server that has just been met is told nothing")
	}
}

// A replica that went on apart may follow the others' leader again when that has a later term, and never get further: its
// log has another entry where the next one belongs.
func TestReplicaThatWentOnApartFollowsAgain(t *testing.T) {
	synctest.Test(t, testReplicaThatWentOnApartFollowsAgain)
}

func testReplicaThatWentOnApartFollowsAgain(t *testing.T) {
	c := prepareTrio(t, 3)
	c.more = func(o *Options) { o.CheckEvery = 500 * time.Millisecond }
	c.startAll()
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	for i := range 30 {
		c.putAnywhere(i%3, "KV_b", fmt.Sprintf("$KV.b.k%d", i), "v")
	}
	c.settled("KV_b", 3)
	c.goAlone(0, "KV_b")
	for range termsAlone + 5 {
		c.putAnywhere(1, "KV_b", "$KV.b.k", "of the majority")
		c.passOn("KV_b")
	}
	c.start(0)
	c.formed(0)
	c.stoppedApart(0, "KV_b", 1, 2)
	c.putAnywhere(1, "KV_b", "$KV.b.k", "later")
}

// passOn has the leader of a stream hand it to another member.
func (c *trio) passOn(stream string) {
	c.t.Helper()
	eventually(c.t, "another one leads", func() bool {
		for _, s := range c.servers {
			if st := s.Stream("$G", stream); st != nil && st.IsLeader() {
				done := make(chan error, 1)
				st.StepDown("", func(err error) { done <- err })
				return <-done == nil
			}
		}
		return false
	})
}

// sayings are all standings that the servers have heard of each other.
type sayings struct {
	c    *trio
	mu   sync.Mutex
	all  map[string]*consistency.Position
	stop func()
}

func (c *trio) listen() *sayings {
	s := &sayings{c: c, all: make(map[string]*consistency.Position)}
	stopped, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-stopped:
				return
			case <-time.After(20 * time.Millisecond):
				s.collect()
			}
		}
	}()
	s.stop = sync.OnceFunc(func() { close(stopped); <-done })
	c.t.Cleanup(s.stop)
	return s
}

func (s *sayings) collect() {
	s.c.mu.Lock()
	servers := slices.Clone(s.c.servers)
	s.c.mu.Unlock()
	for _, server := range servers {
		for _, g := range server.groups() {
			m := server.checker.Member(g.id)
			if m == nil {
				continue // Deleted meanwhile.
			}
			heard := m.PeerPositions()
			s.mu.Lock()
			for _, said := range heard { // order: into a map
				s.all[fmt.Sprintf("%+v", said)] = said
			}
			s.mu.Unlock()
		}
	}
}

// hold demands that all that was ever said is true still, wherever it arrives now, and that nobody has parted.
func (s *sayings) hold(after string) {
	t := s.c.t
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	type term struct{ group, epoch, term uint64 }
	leaders := make(map[term]uint64)
	looked := 0
	for _, said := range s.all { // order: each is looked at alone
		if k := (term{said.Group, said.Epoch, said.Term}); said.Leader != 0 {
			if other := leaders[k]; other != 0 && other != said.Leader {
				t.Errorf("after %s: %d and %d lead in %+v", after, other, said.Leader, k)
			}
			leaders[k] = said.Leader
		}
		for _, server := range s.c.servers {
			g := server.checker.Member(wal.GroupID(said.Group))
			if g == nil || g.Replica() == nil || len(g.Members()) < 2 || g.Epoch() != said.Epoch || g.Replica().Status().Applied < said.Index {
				continue
			}
			same, known := g.Has(said)
			if known {
				looked++
			}
			if known && !same {
				t.Errorf("after %s: the log of %s on %s does not have %+v", after, g.Name(), server.opts.Name, said)
			}
		}
	}
	for _, server := range s.c.servers {
		for _, g := range server.groups() {
			for _, m := range g.members() {
				if doubt, at := server.checker.Unresolved(g.id), server.checker.DivergedAt(g.id, m.ID); doubt != nil || at != 0 {
					t.Errorf("after %s: %s on %s: %v, apart from %d at %d", after, g.name(), server.opts.Name, doubt, m.ID, at)
				}
			}
			if r := g.rep.Load(); r != nil && r.Status().Stopped != nil {
				t.Errorf("after %s: %s on %s: %v", after, g.name(), server.opts.Name, r.Status().Stopped)
			}
		}
	}
	t.Logf("after %s: %d standings, compared %d times", after, len(s.all), looked)
	if looked == 0 {
		t.Errorf("after %s: nothing was compared", after)
	}
}

// What a member says of where it stands holds for ever, so it may arrive late: after another leader, a restart, a change of
// replicas, a state in place of log entries, or when the stream is another one. Were it not so, replicas that are well would stop.
func TestStandingsHoldForEver(t *testing.T) { synctest.Test(t, testStandingsHoldForEver) }

func testStandingsHoldForEver(t *testing.T) {
	c := prepareTrio(t, 4)
	c.more = func(o *Options) { o.CheckEvery = 300 * time.Millisecond }
	c.startAll()
	said := c.listen()
	streams := map[string]api.StorageKind{"KV_b": api.FileStorage, "KV_m": api.MemoryStorage}
	write := func(n int) {
		for i := range n {
			for name := range streams { // order: both
				c.putAnywhere(i%4, name, fmt.Sprintf("$KV.%s.k%d", name[3:], i%50), fmt.Sprint(i))
			}
		}
		time.Sleep(1200 * time.Millisecond) // Within which all are told.
	}
	scale := func(n int) {
		t.Helper()
		for name, storage := range streams { // order: both
			if _, err := call(t, func(done func(*Stream, error)) {
				c.servers[2].UpdateStream("$G", bucket(name[3:], n, storage), noLimits, done)
			}); err != nil {
				t.Fatalf("%s to %d: %v", name, n, err)
			}
			c.settled(name, n)
		}
	}
	for name, storage := range streams { // order: both
		create(t, c.servers[0], bucket(name[3:], 3, storage))
		c.known(name)
	}
	write(80)
	said.hold("the first writes")

	for range 3 {
		c.passOn("KV_b")
		c.passOn("KV_m")
		write(20)
	}
	said.hold("changes of leader")

	scale(1)
	for i := range c.servers { // The only replica in memory begins anew, and gets past where it was.
		c.crash(i)
	}
	c.metaReady()
	c.known("KV_b")
	c.known("KV_m")
	write(200)
	said.hold("restarts")
	scale(3)
	write(20)
	said.hold("changes of replicas")

	a := c.settled("KV_b", 3)
	behind := slices.IndexFunc(c.servers, func(s *Cluster) bool { _, has := a.On(s.ServerID()); return has })
	c.fallBehind(behind, "KV_b", "$KV.b.s")
	c.start(behind)
	c.formed(behind)
	c.metaReady()
	c.settled("KV_m", 3)
	c.settled("KV_b", 3)
	write(20)
	said.hold("a state for one that was away")

	for name, storage := range streams { // order: both
		if _, err := call(t, func(done func(any, error)) {
			c.servers[1].DeleteStream("$G", name, func(_ *meta.Stream, err error) { done(nil, err) })
		}); err != nil {
			t.Fatal(err)
		}
		create(t, c.servers[0], bucket(name[3:], 3, storage))
		c.settled(name, 3)
	}
	write(20)
	said.hold("others of the same name")
}

// fork has one server apply a put with another value than the others, at the same index and term. Raft sees nothing amiss.
func (c *trio) fork(server, entriesBehind int) {
	t := c.t
	t.Helper()
	id := c.servers[server].Stream("$G", "KV_b").id
	c.putAnywhere(0, "KV_b", "$KV.b.forked", "of the majority")
	for range entriesBehind {
		c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
	}
	c.settled("KV_b", 3)
	c.fs[server] = c.fs[server].(*vfs.MemFS).CrashClone(vfs.CrashCloneCfg{}) // Before a checkpoint: the log is applied again.
	c.closeAll()
	r := &recovery{c: New(Options{FS: c.fs[server], Dir: "data", Logger: logger(t)}), report: &Recovery{}}
	defer r.c.Close()
	if err := r.open(); err != nil {
		t.Fatal(err)
	}
	if err := r.c.openFiles(r.c.Identity()); err != nil {
		t.Fatal(err)
	}
	st, _ := r.c.Log.State(id)
	entries, err := r.c.Log.Entries(nil, id, st.First, st.Last+1, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	for i := range entries {
		entries[i].Data = bytes.ReplaceAll(entries[i].Data, []byte("majority"), []byte("minority"))
		entries[i].Hash = 0
	}
	begin := &wal.Position{Index: replica.GenesisIndex, Term: replica.GenesisTerm}
	if err := host.WriteLog(r.c.Log, wal.Update{Group: id, Reset: begin, Entries: entries, Hard: &st.Hard}); err != nil {
		t.Fatal(err)
	}
}

// A replica with another history is stopped and kept, not replaced, whichever check finds it.
func TestForkBehindEqualPositions(t *testing.T) {
	for name, tc := range map[string]struct {
		every         time.Duration
		entriesBehind int // standings cover the last 64
	}{"standings": {time.Hour, 0}, "digests": {time.Second, 100}, "both": {time.Second, 0}} {
		for server := range 3 { // One of them leads.
			runInBubble(t, fmt.Sprint(name, server), func(t *testing.T) {
				c := prepareTrio(t, 3)
				c.fs[server] = vfs.NewCrashableMem()
				c.startAll()
				create(t, c.servers[0], bucket("b", 3, api.FileStorage))
				before := c.settled("KV_b", 3)
				c.fork(server, tc.entriesBehind)
				c.more = func(o *Options) { o.CheckEvery = tc.every }
				c.startAll()
				other := (server + 1) % 3
				c.stoppedApart(server, "KV_b", other, (server+2)%3)
				c.putAnywhere(other, "KV_b", "$KV.b.k", "later")
				time.Sleep(10 * time.Second)
				if now := c.servers[other].Stream("$G", "KV_b").Assignment(); now.Epoch != before.Epoch || !c.marked(server, divergedMarking) {
					t.Errorf("the replica was not kept: %+v", now)
				}
				for _, r := range c.servers[c.leaderOf("KV_b")].Stream("$G", "KV_b").Info().Others { // For cleat cluster check.
					if (r.Apart != 0) != (r.Server == c.servers[server].ServerID()) {
						t.Errorf("the leader reports %+v", r)
					}
				}
			})
		}
	}
}
