package replica

import (
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"
)

// ledByOutgoing is a group of three in which 1 has begun a change to these voters, and has handed over to 3, which is none of them.
// 3 leads in the joint configuration.
func ledByOutgoing(t *testing.T, transition pb.ConfChangeTransition, voters ...uint64) *team {
	g := ledByOne(t)
	g.tick(1, 1, 1, 1) // It hears that the others live.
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

// The news that the leader is dead comes in the same turn as a tick.
func TestLeaderGoneAtATick(t *testing.T) {
	g := ledByOne(t)
	g.tick(1, 2, 3)
	g.down[1] = true
	g.r[2].PeerGone(1)
	g.r[3].PeerGone(1)
	g.tick(2, 2)
	g.put(2, "v")
}
