package replica

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/sim/simfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// ledByOutgoing returns a group of three in which member 1 has started a change to these voters and has transferred
// leadership to member 3, which is not among them. Member 3 leads the joint configuration.
func ledByOutgoing(t *testing.T, transition pb.ConfChangeTransition, voters ...uint64) *team {
	g := ledByOne(t)
	g.tick(1, 1, 1, 1) // It receives heartbeat responses from the others.
	st := g.r[1].Status()
	change := st.Towards(1, voters, nil, func(uint64) bool { return true }).Propose
	change.Transition = &transition
	if err := g.r[1].ProposeConf(change); err != nil {
		t.Fatal(err)
	}
	g.lose = func(m *pb.Message) bool { return m.GetFrom() == 1 && m.GetTo() == 2 } // So that 1 does not commit it first.
	g.r[1].Transfer(3)
	for i := 0; i < 20 && !g.r[3].Status().Leading; i++ {
		g.deliver(1)
	}
	if st := g.r[3].Status(); !st.Leading || len(st.Conf.GetVotersOutgoing()) == 0 {
		t.Fatalf("3 does not lead in the joint configuration: %+v", st)
	}
	g.lose = nil
	return g
}

// A leader commits its own removal. A command that came before that has a definite outcome, and the group needs no timeout.
func TestLeaderThatRemovesItself(t *testing.T) {
	for _, voters := range [][]uint64{{1}, {1, 2}} {
		t.Run(fmt.Sprint(voters), func(t *testing.T) {
			g, o := ledByOutgoing(t, pb.ConfChangeTransitionJointImplicit, voters...), &outcome{}
			if err := g.r[3].Propose([]byte("v"), o); err != nil {
				t.Fatal(err)
			}
			g.deliver(10)
			if o.called != 1 || !errors.Is(o.err, ErrUnavailable) {
				t.Errorf("the command was not given back: %+v", *o)
			}
			g.tick(1, 2, 3, 1, 2, 3)
			g.put(1, "next")
		})
	}
}

// Until its removal is proposed such a leader takes commands.
func TestOutgoingLeaderServes(t *testing.T) {
	g := ledByOutgoing(t, pb.ConfChangeTransitionJointExplicit, 1, 2)
	g.put(3, "v")
	g.tick(1, 2, 1, 2)
	g.put(3, "w")
}

// The report that the leader is dead arrives in the same turn as a tick.
func TestLeaderGoneAtATick(t *testing.T) {
	g := ledByOne(t)
	g.tick(1, 2, 3)
	g.down[1] = true
	g.r[2].PeerGone(1)
	g.r[3].PeerGone(1)
	g.tick(2, 2)
	g.put(2, "v")
}

// The report that the old leader is dead arrives in the same turn as the first message of its successor.
func TestPeerGoneKeepsSuccessor(t *testing.T) {
	g := ledByOne(t)
	g.n[3].shard.Receive(g.r[3], message(pb.MsgHeartbeat, 2, 3, g.r[3].Status().Term+1))
	g.n[3].shard.Call(func() { g.r[3].PeerGone(1) })
	g.n[3].turns()
	if lead := g.r[3].Status().Leader; lead != 2 {
		t.Errorf("the leader is %d, want 2", lead)
	}
}

// A read on a leader that removes itself is answered without a timeout, before the removal and after it.
func TestReadOnRemovedLeader(t *testing.T) {
	g := ledByOutgoing(t, pb.ConfChangeTransitionJointImplicit, 1, 2)
	g.lose = func(m *pb.Message) bool { return m.GetType() == pb.MsgHeartbeatResp }
	for _, when := range []string{"before", "after"} {
		var got error
		g.r[3].ReadIndex(func(err error) { got = err })
		g.deliver(10)
		if !errors.Is(got, ErrUnavailable) {
			t.Errorf("a read %s the removal: %v", when, got)
		}
	}
}

// A voter becomes a learner in the change that promotes its replacement.
func TestDemotion(t *testing.T) {
	g := newTeam(t)
	for id := uint64(1); id <= 4; id++ {
		g.open(id, simfs.New(id, simfs.Journal), began(&pb.ConfState{Voters: []uint64{1, 2, 3}, Learners: []uint64{4}}), true)
	}
	g.lead(1)
	g.down[3] = true
	for range 10 {
		g.tick(1)
		st := g.r[1].Status()
		if step := st.Towards(1, []uint64{1, 2, 4}, []uint64{3}, func(uint64) bool { return true }); step.Propose != nil {
			_ = g.r[1].ProposeConf(step.Propose)
		}
	}
	if c := g.r[1].Status().Conf; !sameMembers(c.GetVoters(), []uint64{1, 2, 4}) || !sameMembers(c.GetLearners(), []uint64{3}) {
		t.Errorf("the membership is %v", c)
	}
}

var interleavings = flag.Uint64("interleavings", 300, "seeds of TestTransferDuringRemoval")

// However a leadership transfer interleaves with a removal, the group accepts writes again before an election timeout.
func TestTransferDuringRemoval(t *testing.T) {
	for seed := range *interleavings {
		random := rand.New(rand.NewPCG(seed, 1))
		g := ledByOne(t)
		g.tick(1, 1, 1, 1)
		voters := [][]uint64{{1}, {1, 2}}[random.IntN(2)]
		st := g.r[1].Status()
		if err := g.r[1].ProposeConf(st.Towards(1, voters, nil, func(uint64) bool { return true }).Propose); err != nil {
			t.Fatal(err)
		}
		transferAt, to := random.IntN(120), 2+random.Uint64N(2)
		for i := range 400 {
			if i == transferAt {
				g.r[1].Transfer(to)
			}
			g.stepAtRandom(random)
		}
		ticks := 0
		for g.deliver(10); !g.serves(voters) && ticks < 4*electionTicks; ticks++ {
			g.tick(1, 2, 3)
		}
		if ticks > 2*campaignStagger {
			t.Errorf("seed %d: voters %v, transfer to %d: no leader for %d ticks", seed, voters, to, ticks)
		}
		for _, b := range g.n {
			_ = b.log.Close()
		}
	}
}

// stepAtRandom lets one member take a turn, finish its writes, or deliver its oldest message for one other member.
func (g *team) stepAtRandom(random *rand.Rand) {
	b := g.n[1+random.Uint64N(3)]
	switch random.IntN(6) {
	case 0, 1:
		b.shard.Turn(false)
	case 2:
		b.sync()
	case 3:
		b.shard.SendLate()
	default:
		to := 1 + random.Uint64N(3)
		if i := slices.IndexFunc(b.sent, func(o Outgoing) bool { return o.Message.GetTo() == to }); i >= 0 {
			g.n[to].shard.Receive(g.r[to], b.sent[i].Message)
			b.sent = slices.Delete(b.sent, i, i+1)
		}
	}
}

// serves reports whether one of the voters leads and commits a command.
func (g *team) serves(voters []uint64) bool {
	return slices.ContainsFunc(voters, func(id uint64) bool {
		o := &outcome{}
		if g.r[id].Propose([]byte("v"), o) != nil {
			return false
		}
		g.deliver(10)
		return o.called == 1 && o.err == nil
	})
}

// A learner that keeps up with a busy group counts as caught up, although the list of members is a tick old.
func TestCaughtUpUnderLoad(t *testing.T) {
	st := Status{Leader: 1, Committed: 5000, Members: []Member{
		{ID: 1, Match: 4000, Active: true}, {ID: 2, Match: 3998, Active: true}, {ID: 3, Match: 3000, Active: true},
	}}
	if !st.CaughtUp(2) || st.CaughtUp(3) {
		t.Errorf("caught up: %v and %v, want only the first", st.CaughtUp(2), st.CaughtUp(3))
	}
}
