package groups

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/sim/simfs"
)

// leasing is the state of a world whose group uses read leases.
type leasing struct {
	on       bool
	step     time.Duration // the real time of one event
	elapsed  time.Duration
	rates    map[uint64]float64 // of the members' clocks; absent: 1
	paused   map[uint64]time.Duration
	revealed []string // the commands that some replica has applied, and so may have shown to a client
	stats    replica.ReadLeaseStats
}

const leaseKeys = 4

// effect derives a command's meaning from its number. It writes one key or all, or it is a configuration.
func effect(command string) (key string, configures, enables bool) {
	switch n, _ := strconv.Atoi(command[1:]); {
	case n%61 == 0:
		return "", true, n%4 != 0
	case n%11 == 0:
		return "", false, false
	default:
		return strconv.Itoa(n % leaseKeys), false, false
	}
}

func (l *ledger) Revision() uint64 {
	for i, c := range slices.Backward(l.commands) {
		if _, configures, enables := effect(c); enables {
			return uint64(i) + 2
		} else if configures {
			return 0
		}
	}
	return 1
}

func (l *ledger) Enables(command []byte) bool {
	_, _, enables := effect(string(command))
	return enables
}

func (l *ledger) Affects(command []byte, each func([]byte)) bool {
	key, _, _ := effect(string(command))
	each([]byte(key))
	return key == ""
}

// leaseConfig returns nil in a world without leases.
func (n *node) leaseConfig() *replica.ReadLeaseConfig {
	l := &n.w.leasing
	if !l.on {
		return nil
	}
	rate := max(1, l.rates[n.id])
	c := &replica.ReadLeaseConfig{CountsSuspend: true, Stats: &l.stats, Clock: func() time.Duration {
		return time.Duration(n.id)*time.Hour + time.Duration(rate*float64(l.elapsed))
	}}
	if !n.logOnly {
		c.Scope = n.m
	}
	return c
}

// isPaused reports whether the node's process stands still. Its clock does not, and a read may be the first thing that runs.
func (n *node) isPaused() bool { return n.w.leasing.elapsed < n.w.leasing.paused[n.id] }

// withLeases reopens the members of a new world with read leases.
func (w *world) withLeases() *world {
	w.leasing.on, w.leasing.paused = true, map[uint64]time.Duration{}
	for _, n := range w.nodes {
		n.shard.Close(n.rep)
		n.open()
	}
	return w
}

// leasingWorld has clocks at both ends of the permitted range of rates. By seed, a lease lasts for a few messages or for
// several elections, and the group has fixed or changing members.
func leasingWorld(t reporter, seed uint64) *world {
	var w *world
	if seed%2 == 1 {
		w = changingWorld(t, seed, "")
	} else {
		w = newWorldOf(t, seed, "", 3+seed%3/2*2)
	}
	w.leasing.step = []time.Duration{250, 1000, 3000}[w.rng.IntN(3)] * time.Microsecond
	w.leasing.rates = map[uint64]float64{}
	for id := range uint64(nodesMax) {
		w.leasing.rates[id+1] = []float64{1, 1.1}[w.rng.IntN(2)]
	}
	return w.withLeases()
}

// leaseEvent advances time, reads everywhere, and sometimes pauses a member or transfers leadership. Calm periods let
// members acquire leases, which the other faults seldom leave time for.
func (w *world) leaseEvent() {
	l := &w.leasing
	if !l.on {
		return
	}
	l.elapsed += l.step
	n := w.nodes[w.rng.IntN(len(w.nodes))]
	switch p := w.rng.IntN(1000); {
	case p < 3:
		l.paused[n.id] = l.elapsed + time.Duration(w.rng.IntN(1500))*time.Millisecond
	case p < 6 && w.leading(nil) != nil:
		w.leading(nil).rep.Transfer(n.id)
	case p < 10:
		w.calm()
		if p < 8 {
			w.strand(n)
		}
	case p < 300:
		w.readEverywhere()
	}
}

// calm is a time of reads and writes in which every message arrives within a tick.
func (w *world) calm() {
	clear(w.cut)
	clear(w.leasing.paused)
	for _, n := range w.nodes {
		if !n.up && !n.gone {
			n.restart()
		}
	}
	for range 1 + w.rng.IntN(25) {
		w.busyTick()
	}
}

func (w *world) busyTick() {
	w.readEverywhere()
	if leader := w.leading(nil); leader != nil {
		w.propose(leader)
	}
	w.turn()
	w.quietTick()
}

// strand cuts off a member that probably holds a lease, and moves the leadership before that expires. Only the votes tell
// the new leader of the lease.
func (w *world) strand(holder *node) {
	for _, n := range w.nodes {
		w.cut[[2]uint64{n.id, holder.id}] = true
	}
	if leader := w.leading(nil); leader != nil && w.rng.IntN(4) > 0 {
		voters := leader.rep.Status().Conf.GetVoters()
		if i := slices.IndexFunc(voters, func(id uint64) bool { return id != leader.id && id != holder.id }); i >= 0 {
			leader.rep.Transfer(voters[i])
			w.turn()
		}
	}
	for range 6 {
		w.busyTick()
	}
}

func (w *world) readEverywhere() {
	for _, n := range w.nodes {
		w.readKey(n, []string{"", "0", "1", "2", "3"}[w.rng.IntN(leaseKeys+1)])
	}
}

// readKey checks that a read shows every write to its key that any replica had applied when it began. It reports whether
// the read was answered immediately.
func (w *world) readKey(n *node, key string) (local bool) {
	if !n.up {
		return false
	}
	revealed, life, answered := w.leasing.revealed, n.lives, false
	n.rep.ReadKey(replica.Read{Key: key, Done: func(err error) {
		if err != nil || !n.up || n.lives != life {
			return
		}
		answered = true
		for _, c := range revealed[min(len(revealed), len(n.m.commands)):] {
			if written, _, _ := effect(c); key == "" || written == "" || written == key {
				w.failf("a stale read of key %q at node %d: %s was applied elsewhere before it began", key, n.id, c)
			}
		}
	}})
	return answered
}

// TestSimLeases checks reads under read leases with pauses, partitions, crashes, membership changes, leadership transfers
// and clock rates at the bound, while leases are switched on and off.
func TestSimLeases(t *testing.T) {
	var local, timeouts uint64
	all := chosen()
	if *seedFlag == 0 && len(all) == 30 {
		all = all[:3] // The default number of seeds would take too long.
	}
	for _, seed := range all {
		w := leasingWorld(t, seed)
		w.simulate()
		local, timeouts = local+w.leasing.stats.LocalReads.Load(), timeouts+w.leasing.stats.Timeouts.Load()
	}
	t.Logf("%d runs: %d reads under a lease, %d waits for a lease to expire", len(all), local, timeouts)
	if local == 0 || timeouts == 0 {
		t.Error("leases were never used, or never expired")
	}
}

// holdingWorld returns a healthy group of three in which every member holds a lease.
func holdingWorld(t *testing.T) (w *world, leader, follower *node) {
	w = newWorld(t, 2, "").withLeases()
	w.until("nobody leads", electionMax, func() bool { return w.leading(nil) != nil })
	w.until("not all members hold a lease", 5, func() bool {
		w.readEverywhere()
		return w.leasing.stats.Held.Load() == members
	})
	leader = w.leading(nil)
	return w, leader, w.nodes[leader.id%members]
}

// timeWrite proposes a write and returns how long its acknowledgement takes, while all members keep reading.
func (w *world) timeWrite(leader *node) time.Duration {
	began, before := w.leasing.elapsed, len(w.acked)
	w.propose(leader)
	w.turn()
	w.until("the write is not acknowledged", electionMax, func() bool {
		w.readEverywhere()
		return len(w.acked) > before
	})
	return w.leasing.elapsed - began
}

func TestLeaseDelaysOnlyAffectedReads(t *testing.T) {
	w, leader, follower := holdingWorld(t)
	w.propose(leader) // It writes key 1.
	w.turn()
	for range len(w.net) {
		w.deliver(0, false)
	}
	w.turn()
	for _, n := range []*node{leader, follower} {
		for key, want := range map[string]bool{"": false, "1": false, "2": true} {
			if got := w.readKey(n, key); got != want {
				t.Errorf("node %d answers a read of key %q locally: %t, want %t", n.id, key, got, want)
			}
		}
	}
	w.until("the key stays blocked", 3, func() bool { return w.readKey(follower, "1") && w.readKey(follower, "") })
}

func TestFailedHolderDelaysWritesOnce(t *testing.T) {
	for name, fail := range map[string]func(w *world, leader, holder *node){
		"dead":         func(_ *world, _, holder *node) { holder.crash(simfs.Everything) },
		"paused":       func(w *world, _, holder *node) { w.leasing.paused[holder.id] = time.Hour },
		"deaf":         func(w *world, leader, holder *node) { w.cut[[2]uint64{leader.id, holder.id}] = true },
		"stalled disk": func(_ *world, _, holder *node) { holder.stalled = true },
	} {
		t.Run(name, func(t *testing.T) {
			w, leader, holder := holdingWorld(t)
			healthy := w.timeWrite(leader)
			fail(w, leader, holder)
			if took := w.timeWrite(leader); took <= healthy || took > time.Second {
				t.Errorf("the first write took %s, want more than %s and at most a second", took, healthy)
			}
			for range 15 {
				if took := w.timeWrite(leader); took > healthy {
					t.Fatalf("a later write took %s, want %s", took, healthy)
				}
			}
		})
	}
}

func TestNewLeaderWaitsOnlyForLiveLeases(t *testing.T) {
	w, leader, follower := holdingWorld(t)
	transfer := func(from, to *node) time.Duration {
		began := w.leasing.elapsed
		from.rep.Transfer(to.id)
		w.turn()
		w.until("the transfer does not end", electionMax, func() bool { return to.rep.Status().Leading })
		return w.leasing.elapsed - began
	}
	if took := transfer(leader, follower); took < 400*time.Millisecond || took > time.Second {
		t.Errorf("a transfer with leases took %s, want about the duration of a lease", took)
	}
	for range 10 {
		w.quietTick()
	}
	if took := transfer(follower, leader); took > 2*replica.TickInterval {
		t.Errorf("a transfer without leases took %s", took)
	}
}

func TestIdleLeasesLetTheGroupQuiesce(t *testing.T) {
	w, _, follower := holdingWorld(t)
	for range 100 { // Longer than a group stays awake without requests.
		if !w.readKey(follower, "1") {
			t.Fatal("a lease that is in use was not renewed")
		}
		w.quietTick()
	}
	w.until("the group stays awake", 90, func() bool {
		return !slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.rep.Status().Quiesced })
	})
	if held := w.leasing.stats.Held.Load(); held != 0 || w.readKey(follower, "1") {
		t.Errorf("a quiesced group has %d leases, or answers locally", held)
	}
}
