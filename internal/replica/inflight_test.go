package replica

import (
	"errors"
	"testing"

	"github.com/cleatkv/cleat/sim/simfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// ledByOne is a group of three.
func ledByOne(t *testing.T) *team {
	g := newTeam(t)
	for id := uint64(1); id <= 3; id++ {
		g.open(id, simfs.New(id, simfs.Journal), began(&pb.ConfState{Voters: []uint64{1, 2, 3}}), true)
	}
	g.lead(1)
	return g
}

// depose elects member 2 in place of 1.
func (g *team) depose() {
	g.r[2].PeerGone(1)
	g.r[3].PeerGone(1)
	g.lead(2)
}

// A leader is deposed with a command in flight, and is removed before it has answered its successor. It still learns the
// command's outcome.
func TestRemovedLeaderLearnsItsOutcomes(t *testing.T) {
	for name, c := range map[string]struct {
		lose   func(*pb.Message) bool
		behind int // earlier entries that no other member has either
		want   error
	}{
		"committed":                    {lose: func(m *pb.Message) bool { return m.GetTo() == 1 }},
		"replaced":                     {lose: func(*pb.Message) bool { return true }, want: ErrUnavailable},
		"beyond the successor's entry": {lose: func(*pb.Message) bool { return true }, behind: 20, want: ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			g, o := ledByOne(t), &outcome{}
			g.lose = c.lose
			for range c.behind {
				g.r[1].raft.Propose(nil)
			}
			if err := g.r[1].Propose([]byte("v"), o); err != nil {
				t.Fatal(err)
			}
			g.deliver(4)
			g.lose = func(m *pb.Message) bool { return m.GetFrom() == 1 }
			g.depose()
			g.change(2, false, 2)
			g.n[1].shard.Close(g.r[1])
			if o.called != 1 || !errors.Is(o.err, c.want) {
				t.Errorf("the outcome is %+v, want %v", *o, c.want)
			}
		})
	}
}

// A replica loses leadership with a command pending, and is reelected before it has requeued the command.
func TestNoCommandEntersALaterTerm(t *testing.T) {
	g, o := ledByOne(t), &outcome{}
	r := g.r[1]
	st := r.Status()
	if err := r.ProposeIn(st.Term, []byte("v"), o); err != nil {
		t.Fatal(err)
	}
	st.Leading = false
	r.pending.retire(&r.status, &st)
	g.deliver(10)
	if o.called != 1 || !errors.Is(o.err, ErrUnavailable) {
		t.Errorf("the outcome is %+v", *o)
	}
	g.put(1, "next")
}
