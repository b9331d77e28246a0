package replica

import (
	pb "go.etcd.io/raft/v3/raftpb"
)

// heartbeatsMax is how many heartbeats a member may leave unanswered before it gets no more than one a
// tick.
const heartbeatsMax = 16

// memberFlow holds back some of what Raft wants sent to one member, which Raft has to stand: it takes what
// does not arrive for lost, and sends it again.
//
// The news that entries are committed waits for the next entries, or a moment (see Shard.SendLate):
// alone it would cost every member a wake-up and an answer for each write.
//
// A member that does not answer for a while is not sent the same again and again. Each round of reads
// sends it a heartbeat, and Raft answers each response to one, if the member's log lags, with as many
// entries as fit into a message. A member that was stopped for some seconds would answer thousands of
// heartbeats at once, and be sent the same megabyte thousands of times.
type memberFlow struct {
	member uint64

	news *pb.Message // an append without entries that waits
	delayed
	confirmations

	heard         uint64 // tick of the last message of the member, 0 for none
	heartbeats    int    // heartbeats since then
	heartbeatTick uint64 // of the last heartbeat

	agreed   bool   // to the last offer to quiesce
	repeated uint64 // tick of the shard at which it last did

	probe     uint64 // index before the entries that were sent last
	probeTerm uint64 // the term in which they were sent
	probeTick uint64
}

// flow is what this member sends the others, and when.
type flow struct {
	r       *Replica
	members []memberFlow
	waits   bool // some of them wait for news
}

// heard records that a message of a member came in.
func (f *flow) heard(member uint64) {
	p := f.to(member)
	p.heard, p.heartbeats = f.r.ticks, 0
	if member == f.r.lead {
		f.r.candidate.heardLead = f.r.ticks
	}
}

// holdBack reports whether a message that Raft wants sent is not to be sent now.
func (f *flow) holdBack(m *pb.Message) bool {
	switch m.GetType() {
	case pb.MsgHeartbeat:
		p := f.to(m.GetTo())
		if f.spare(p, m) || f.overasked(p) {
			return true
		}
		if f.r.quiescence.offering && len(m.GetContext()) == 0 {
			m.Context = quiesceContext(quiesceOffer, f.r.quiescence.round)
		}
	case pb.MsgApp:
		p := f.to(m.GetTo())
		if len(m.GetEntries()) == 0 {
			p.news = m
			f.r.shard.late(f.r)
			return true
		}
		if p.probe == m.GetIndex() && p.probeTerm == m.GetTerm() && f.r.ticks-p.probeTick < heartbeatTicks {
			return true
		}
		p.probe, p.probeTerm, p.probeTick = m.GetIndex(), m.GetTerm(), f.r.ticks
		p.news = nil // These entries bring it.
		return f.delay(p, m)
	case pb.MsgReadIndexResp:
		f.sendNews(f.to(m.GetTo()), &f.r.shard.out) // The reader waits for what is committed.
	}
	return false
}

// overasked reports whether the member has left too many heartbeats unanswered to get one more now. If not, it counts that one.
func (f *flow) overasked(p *memberFlow) bool {
	if p.heartbeats++; p.heartbeats > heartbeatsMax && p.heartbeatTick == f.r.ticks {
		return true
	}
	p.heartbeatTick = f.r.ticks
	return false
}

// sendLate sends what waits, but to members whose entries may wait a little longer, unless all is set. It tells
// whether something is left.
func (f *flow) sendLate(out *turnOutput, all bool) (left bool) {
	for i := range f.members {
		p := &f.members[i]
		left = f.askLate(p, out, all) || left
		if p.turns++; len(p.behind) > 0 && p.turns < delayTurns && !all {
			left = true
			continue
		}
		f.sendNews(p, out)
	}
	return left
}

// sendNews sends a member all that waits for it.
func (f *flow) sendNews(p *memberFlow, out *turnOutput) {
	f.sendDelayed(p, out)
	if p.news != nil && p.news.GetTerm() == f.r.term && f.r.failed == nil {
		out.messages = append(out.messages, Outgoing{From: f.r, Message: p.news})
	}
	p.news = nil
}

// announceTerm tells the members that have not answered this leader yet that its first entry is committed. Raft would wait for their
// answers, and a former leader that is removed before would never learn what became of its last commands.
func (f *flow) announceTerm(first Entry) {
	r := f.r
	for _, m := range r.listMembers() {
		if m.ID != r.cfg.ID && m.Match == 0 {
			news := &pb.Message{Type: pb.MsgApp.Enum(), From: &r.cfg.ID, To: &m.ID, Term: &first.Term, Index: &first.Index, LogTerm: &first.Term, Commit: &first.Index}
			r.shard.out.messages = append(r.shard.out.messages, Outgoing{From: r, Message: news})
		}
	}
}

func (f *flow) to(member uint64) *memberFlow {
	for i := range f.members {
		if f.members[i].member == member {
			return &f.members[i]
		}
	}
	f.members = append(f.members, memberFlow{member: member})
	return &f.members[len(f.members)-1]
}
