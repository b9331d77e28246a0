package replica

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/test/effort"
)

// woken turns the shard if its loop would have been woken.
func (b *bench) woken() bool {
	select {
	case <-b.shard.inbox.wake:
		b.shard.Turn(false)
		return true
	default:
		return false
	}
}

// pass delivers the oldest message that a member has sent.
func (g *trio) pass(from *bench) bool {
	if len(from.sent) == 0 {
		return false
	}
	m := from.sent[0].Message
	from.sent = from.sent[1:]
	if !g.dead[m.GetTo()-1] {
		g.nodes[m.GetTo()-1].shard.Receive(g.reps[m.GetTo()-1], m)
	}
	return true
}

// A round wakes the leader for the command and for the acknowledgement, and a follower for the entries.
func TestFinishedWriteWakesNobody(t *testing.T) {
	g := newBusyTrio(t)
	leader, follower := g.bench(g.leader), g.bench(g.quick)
	leader.woken()
	follower.woken()
	first := leader.propose(g.leader, "a")
	leader.woken()
	second := leader.propose(g.leader, "b")
	leader.sync()
	if leader.woken() {
		t.Error("the leader was woken before anybody had acknowledged")
	}
	for g.pass(leader) {
	}
	follower.woken()
	if len(follower.sent) > 0 {
		t.Fatal("acknowledged before the sync")
	}
	follower.sync()
	if follower.woken() {
		t.Error("the follower was woken by its write")
	}
	g.pass(follower)
	for leader.woken() {
	}
	if first.called != 1 || first.err != nil || second.called != 0 || !g.leader.inflight.roundInFlight() {
		t.Errorf("first %+v, second %+v, proposed %v", *first, *second, g.leader.inflight.roundInFlight())
	}
}

func TestClosedReplicaAcknowledgesNothing(t *testing.T) {
	g := newBusyTrio(t)
	leader, follower := g.bench(g.leader), g.bench(g.quick)
	leader.propose(g.leader, "a")
	for leader.woken(); g.pass(leader); {
	}
	follower.woken()
	if g.quick.appends == 0 {
		t.Fatal("no write is under way")
	}
	follower.shard.Close(g.quick)
	follower.sync()
	if len(follower.sent) > 0 {
		t.Errorf("it sent %v", follower.sent[0].Message)
	}
}

func TestSoleVoterIsWokenByItsWrite(t *testing.T) {
	b := newSteppedBench(t, vfs.NewMem())
	r := b.open(7, 1, b.steppedGenesis(7, 1), 1)
	for b.shard.Turn(false); b.log.Step() || b.woken(); {
	}
	o := b.propose(r, "a")
	for b.log.Step() || b.woken() {
	}
	if o.called != 1 || o.err != nil {
		t.Errorf("%+v", *o)
	}
}

// Whatever the order of syncs, messages and turns, no write, read or election has to wait for a tick.
func TestNothingWaitsForATick(t *testing.T) {
	for seed := range effort.Pick[uint64](20, 60) {
		g, rng := newBusyTrio(t), rand.New(rand.NewPCG(seed, 0))
		step := func() bool {
			for _, i := range rng.Perm(4 * len(g.nodes)) {
				b := g.nodes[i/4]
				late := func() bool { defer b.shard.SendLate(); return b.shard.Late() }
				if !g.dead[i/4] && []func() bool{b.woken, b.log.Step, late, func() bool { return g.pass(b) }}[i%4]() {
					return true
				}
			}
			return false
		}
		for round := range 40 {
			g.dead[g.quick.ID()-1] = seed%2 == 0 && round > 30
			var all []*outcome
			for range 1 + rng.IntN(4) {
				read := &outcome{}
				[]*Replica{g.leader, g.slow}[rng.IntN(2)].ReadIndex(func(err error) { read.Done(nil, err) })
				all = append(all, read, g.bench(g.leader).propose(g.leader, "v"))
				for range rng.IntN(12) {
					step()
				}
			}
			for step() {
			}
			for i, o := range all {
				if o.called != 1 || o.err != nil {
					t.Fatalf("seed %d, round %d, operation %d: %+v", seed, round, i, *o)
				}
			}
			if got, want := g.slow.Status().Applied, g.leader.Status().Applied; got != want {
				t.Fatalf("seed %d, round %d: a follower has applied %d of %d", seed, round, got, want)
			}
		}
		for g.bench(g.leader).shard.Call(func() { g.leader.Transfer(g.slow.ID()) }); step(); {
		}
		if !g.slow.Status().Leading {
			t.Fatalf("seed %d: the lead was not taken over", seed)
		}
	}
}

// A standalone shard writes a small round itself, but only if it has nothing else to do meanwhile.
func TestWriteInline(t *testing.T) {
	for _, c := range []struct {
		name         string
		standalone   bool
		groups, size int
		inline       bool
	}{
		{"one small round", true, 1, 100, true},
		{"a large round", true, 1, inlineBytesMax, false},
		{"several groups", true, 2, 100, false},
		{"in a cluster", false, 1, 100, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			b, all := bulkBench(t, new(bulkClocks).limiter().NewQueue(), c.groups)
			b.until("the log is idle", func() bool { return b.shard.writes.begun == b.shard.writes.done })
			if c.standalone {
				b.shard.WriteInline()
			}
			var last *outcome
			for _, r := range all {
				last = b.propose(r, string(make([]byte, c.size)))
			}
			b.shard.Turn(false)
			if b.shard.writes.queued != c.inline || last.called > 0 {
				t.Fatalf("queued is %t, and the write was answered %d times", b.shard.writes.queued, last.called)
			}
			b.shard.writeQueued()
			b.until("answered", func() bool { return last.called == 1 && last.err == nil })
		})
	}
}
