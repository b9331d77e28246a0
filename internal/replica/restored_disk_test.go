package replica

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// guarded opens member 1 of a new group on a stepped log.
func guarded(t *testing.T, cfg Config, voters ...uint64) (*bench, *Replica) {
	t.Helper()
	b := newSteppedBench(t, vfs.NewMem())
	cfg.Group, cfg.ID, cfg.Name, cfg.Log, cfg.Machine, cfg.Logger = 7, 1, "g", b.log, b.steppedGenesis(7, voters...), b.shard.logger
	r, err := b.shard.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	b.deliver(r)
	return b, r
}

// deliver passes messages to a replica, and finishes the writes that they cause.
func (b *bench) deliver(r *Replica, all ...*pb.Message) {
	for _, m := range all {
		b.shard.Receive(r, m)
	}
	for range 4 {
		b.turns()
		b.sync()
	}
}

// wait lets ticks pass, each with a copy of the message if there is one.
func (b *bench) wait(r *Replica, ticks int, each func() *pb.Message) {
	for range ticks {
		b.shard.Turn(true)
		if each != nil {
			b.shard.Receive(r, each())
		}
		b.deliver(r)
	}
}

// win makes member 1 campaign, and gives it the votes of member 2. It reports whether it leads then.
func (b *bench) win(r *Replica) bool {
	for range 2 * electionTicks {
		b.wait(r, 1, nil)
		for _, m := range b.sentOf(pb.MsgPreVote) {
			b.deliver(r, message(pb.MsgPreVoteResp, 2, 1, m.GetTerm()))
		}
		for _, m := range b.sentOf(pb.MsgVote) {
			b.deliver(r, message(pb.MsgVoteResp, 2, 1, m.GetTerm()))
			return r.Status().Leader == 1
		}
	}
	return false
}

func positioned(typ pb.MessageType, from, term, index, logTerm uint64) *pb.Message {
	m := message(typ, from, 1, term)
	m.Index, m.LogTerm = &index, &logTerm
	return m
}

// grants reports whether member 1 grants a request for its vote.
func (b *bench) grants(r *Replica, m *pb.Message) bool {
	b.sent = nil
	b.deliver(r, m)
	answers := b.sentOf(pb.MsgPreVoteResp, pb.MsgVoteResp)
	return len(answers) == 1 && !answers[0].GetReject()
}

func TestAcknowledgementBeyondTheLogStopsTheLeader(t *testing.T) {
	for _, majorityWins := range []bool{false, true} {
		b, r := guarded(t, Config{MajorityWins: majorityWins}, 1, 2, 3)
		if !b.win(r) {
			t.Fatal("not elected")
		}
		b.deliver(r, positioned(pb.MsgAppResp, 3, r.Status().Term, GenesisIndex+30, 0))
		st := r.Status()
		if st.Committed > GenesisIndex {
			t.Errorf("entry %d was committed by an acknowledgement of entries that the leader never had", st.Committed)
		}
		if errors.Is(st.Stopped, ErrLost) == majorityWins {
			t.Errorf("MajorityWins %t: stopped with %v", majorityWins, st.Stopped)
		}
	}
}

// A leader of term 3 has its own entry where the follower has committed one of term 2.
func TestFollowerDoesNotAcknowledgeLeaderThatLacksCommittedEntries(t *testing.T) {
	forked := func(cfg Config) (*bench, *Replica) {
		b, r := guarded(t, cfg, 1, 2, 3)
		b.deliver(r, entries(2, 1, 2, GenesisIndex, GenesisTerm, GenesisIndex+2, "a", "b"))
		b.sent = nil
		b.deliver(r, entries(3, 1, 3, GenesisIndex, GenesisTerm, GenesisIndex, "x", "y", "z"))
		if acks := b.sentOf(pb.MsgAppResp); len(acks) > 0 {
			t.Fatalf("it acknowledges: %v", acks)
		}
		return b, r
	}
	beat := func() *pb.Message { return message(pb.MsgHeartbeat, 3, 1, 3) }

	b, r := forked(Config{})
	reports := b.sentOf(pb.MsgHeartbeatResp)
	b.wait(r, 2*leftBehindTicks, beat)
	if st := r.Status(); st.Stopped != nil || st.Leader != 0 || len(reports) != 1 {
		t.Fatalf("the follower has status %+v, and sent %v", st, reports)
	}
	b, leader := guarded(t, Config{}, 1, 2, 3)
	b.win(leader)
	report := message(pb.MsgHeartbeatResp, 2, 1, leader.Status().Term)
	report.Context = reports[0].GetContext()
	b.deliver(leader, report)
	if !errors.Is(leader.Status().Stopped, ErrLost) {
		t.Errorf("the leader continues after the report: %+v", leader.Status())
	}

	b, r = forked(Config{MajorityWins: true})
	b.wait(r, leftBehindTicks+2, beat)
	if !errors.Is(r.Status().Stopped, ErrLeftBehind) {
		t.Errorf("the follower does not yield to the majority: %+v", r.Status())
	}
}

// The appends of a deposed leader may contradict committed entries, and prove nothing.
func TestStaleLeaderIsNoConflict(t *testing.T) {
	b, r := guarded(t, Config{}, 1, 2, 3)
	b.deliver(r, entries(2, 1, 3, GenesisIndex, GenesisTerm, GenesisIndex+2, "a", "b"))
	b.sent = nil
	b.deliver(r, entries(3, 1, 2, GenesisIndex, GenesisTerm, GenesisIndex, "x"))
	if reports := b.sentOf(pb.MsgHeartbeatResp); len(reports) > 0 || r.Status().Leader != 2 {
		t.Errorf("it sent %v, and follows %d", reports, r.Status().Leader)
	}
}

func TestRolledBackMemberVotesForTheMostRecentLogOnly(t *testing.T) {
	b, r := guarded(t, Config{DiskRestored: true}, 1, 2, 3)
	laggard := func(typ pb.MessageType, term uint64) *pb.Message { return positioned(typ, 2, term, GenesisIndex+1, 2) }
	complete := func(typ pb.MessageType, term uint64) *pb.Message { return positioned(typ, 3, term, GenesisIndex+9, 2) }
	if b.grants(r, laggard(pb.MsgPreVote, 5)) || b.grants(r, laggard(pb.MsgVote, 5)) {
		t.Fatal("it votes before it has heard all voters")
	}
	if b.grants(r, complete(pb.MsgPreVote, 3)) {
		t.Fatal("it votes in a term in which it may have voted before")
	}
	if b.grants(r, laggard(pb.MsgVote, 6)) || b.win(r) {
		t.Fatal("a log that lacks entries is elected")
	}
	if !b.grants(r, complete(pb.MsgPreVote, 5)) || !b.grants(r, complete(pb.MsgVote, 5)) || !r.DiskRestored() {
		t.Fatal("it does not vote for the most recent log, or counts as recovered before it has that log")
	}
	b.deliver(r, entries(3, 1, 5, GenesisIndex, GenesisTerm, GenesisIndex+1, "a"))
	b.wait(r, 1, nil)
	if r.DiskRestored() {
		t.Error("it has not recovered")
	}
}

func TestRolledBackMemberIsLeftBehindByLeaderWithQuorum(t *testing.T) {
	b, r := guarded(t, Config{DiskRestored: true}, 1, 2, 3)
	next := func() *pb.Message { return entries(2, 1, 4, GenesisIndex, GenesisTerm, GenesisIndex, "a") }
	b.wait(r, 2*electionTicks, next)
	if r.Status().Stopped != nil {
		t.Fatal("it gives up while the leader may still lose its quorum")
	}
	b.wait(r, electionTicks, next)
	if !errors.Is(r.Status().Stopped, ErrLeftBehind) {
		t.Errorf("stopped with %v", r.Status().Stopped)
	}
	if answers := b.sentOf(pb.MsgAppResp, pb.MsgHeartbeatResp); len(answers) > 0 {
		t.Errorf("it answered the leader: %v", answers)
	}
}

func TestSoleVoterWaitsForConfirmation(t *testing.T) {
	for _, diskRestored := range []bool{false, true} {
		confirmed := false
		b, r := guarded(t, Config{DiskRestored: diskRestored, Confirm: func([]uint64) bool { return confirmed }}, 1)
		b.deliver(r, positioned(pb.MsgPreVote, 2, 2, 0, 0)) // A candidate with a shorter log makes a member campaign.
		b.wait(r, 3*electionTicks, nil)
		if r.Status().Leader != 0 {
			t.Fatal("it leads without confirmation")
		}
		confirmed = true
		b.wait(r, 2, nil)
		if !r.Status().Leading || r.DiskRestored() {
			t.Errorf("after the confirmation: %+v, disk restored: %t", r.Status(), r.DiskRestored())
		}
	}
}
