package replica

import (
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/cleatkv/cleat/sim/simfs"
)

// Between distant servers, the votes take longer than a tick. Starting over would discard them every time.
func TestEarlyCampaignAwaitsSlowVotes(t *testing.T) {
	g := newTeam(t)
	for id := uint64(1); id <= 3; id++ {
		g.open(id, simfs.New(id, simfs.Strict), began(&pb.ConfState{Voters: []uint64{1, 2, 3}}), true)
	}
	first := g.r[1]
	first.cfg.First = true
	status := *first.status.Load()
	status.Early = true
	first.status.Store(&status)
	var votes []*pb.Message
	g.lose = func(m *pb.Message) bool {
		if m.GetType() == pb.MsgVoteResp {
			votes = append(votes, m)
		}
		return m.GetType() == pb.MsgVoteResp
	}
	g.tick(1)
	delayed := votes
	first.Campaign()
	g.tick(1)
	for _, m := range delayed {
		g.n[1].shard.Receive(first, m)
	}
	g.deliver(4)
	if st := first.Status(); len(delayed) != 2 || !st.Leading {
		t.Errorf("after %d votes: %+v", len(delayed), st)
	}
}
