package replica

import (
	"testing"

	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// loadedTrio returns a group that never quiesces, on shards with many active groups, and a function that writes to it.
func loadedTrio(t *testing.T) (g *trio, leader *Replica, write func()) {
	g = newTrio(t, nil)
	for _, b := range g.nodes {
		for group := range wal.GroupID(tickingCheap) {
			cfg := Config{Group: 100 + group, ID: 1, Name: "crowd", Log: b.log, Machine: b.steppedGenesis(100+group, 1), Logger: b.shard.logger}
			if _, err := b.shard.Open(cfg); err != nil {
				t.Fatal(err)
			}
		}
	}
	g.until("a leader", 200, func() bool {
		for _, leader = range g.reps {
			if leader.Status().Leading {
				return true
			}
		}
		return false
	})
	write = func() {
		o := &outcome{}
		if err := leader.Propose([]byte("v"), o); err != nil {
			t.Fatal(err)
		}
		g.deliver()
		leader.shard.SendLate()
		g.deliver()
		if o.called != 1 || o.err != nil {
			t.Fatalf("the write ended with %+v", o)
		}
	}
	write()
	clear(g.sent)
	return g, leader, write
}

func TestRoundsReplaceHeartbeatsOnLoadedShard(t *testing.T) {
	g, leader, write := loadedTrio(t)
	term := leader.Status().Term
	for range 2 * electionTicks {
		for range lazyTicksMax {
			g.tick()
		}
		write()
	}
	st := leader.Status()
	if g.sent[pb.MsgHeartbeat]+g.sent[pb.MsgPreVote] > 0 || !st.Leading || st.Term != term || st.CutOff {
		t.Errorf("sent %v; the leader has %+v", g.sent, st)
	}
	for _, m := range st.Members {
		if !m.Active || m.Match != st.Committed {
			t.Errorf("at index %d, the leader reports %+v", st.Committed, m)
		}
	}
	for range silentTicks {
		g.tick()
	}
	g.deliver()
	if g.sent[pb.MsgHeartbeat] == 0 {
		t.Error("heartbeats did not resume after the last write")
	}
}

func TestLoadedLeaderProbesLaggingMember(t *testing.T) {
	g, leader, write := loadedTrio(t)
	lagging := g.reps[leader.cfg.ID%3]
	g.lose = func(m *pb.Message) bool { return m.GetTo() == lagging.cfg.ID }
	write()
	g.lose = nil
	for range heartbeatTicks {
		g.tick()
	}
	g.deliver()
	if g.sent[pb.MsgHeartbeat] == 0 {
		t.Error("a member that missed the round got no heartbeat")
	}
}

// A follower ignores pre-votes until exactly electionTicks after it last heard its leader.
func TestSkippedTicksCountTowardElection(t *testing.T) {
	g, leader, _ := loadedTrio(t)
	g.dead[leader.cfg.ID-1] = true
	voter, candidate := g.reps[leader.cfg.ID%3], g.reps[(leader.cfg.ID+1)%3]
	for tick := 1; tick <= electionTicks; tick++ {
		g.tick()
		voter.shard.Receive(voter, message(pb.MsgPreVote, candidate.cfg.ID, voter.cfg.ID, leader.Status().Term+1))
		g.deliver()
		if answered := g.sent[pb.MsgPreVoteResp] > 0; answered != (tick == electionTicks) {
			t.Fatalf("after %d ticks of silence, answered = %v", tick, answered)
		}
	}
}
