package replica

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// heartbeatsMax is how many heartbeats a member may leave unanswered before it is limited to one per tick.
const heartbeatsMax = 16

// repeatBytesMax is the size of the largest append that is repeated before the member has responded to it.
const repeatBytesMax = 4 << 10

// memberFlow defers or drops some of Raft's messages to one member. This is safe because Raft treats them as lost and
// resends.
//
// A commit update waits briefly for an append to carry it (see Shard.SendLate). Sent alone, it would cost every member a
// wake-up and a response per write.
//
// An unresponsive member is not sent duplicates. Each read round sends it a heartbeat, and Raft answers each heartbeat
// response from a lagging member with a full append. A member that was paused for a few seconds would answer thousands of
// heartbeats together, and receive the same megabyte thousands of times.
type memberFlow struct {
	member uint64

	commitUpdate *pb.Message   // a deferred append without entries
	commitDue    time.Duration // by the shard's clock; until then commitUpdate waits for an append
	delayed
	confirmations

	heard         uint64      // tick of the member's last message; 0 if none
	heartbeats    int         // heartbeats since then
	heartbeatTick uint64      // of the last heartbeat
	throttled     *pb.Message // the last heartbeat, if it was withheld and reads wait for it

	agreed   bool   // the member accepted the last offer to quiesce
	repeated uint64 // shard tick at which it last accepted

	probe        uint64 // index preceding the entries sent last
	probeTerm    uint64 // the term in which they were sent
	probeTick    uint64
	probeOpen    bool // those entries are large, and the member has not responded since
	probeEmptied bool // their append was repeated without them
}

// flow controls which messages this member sends to the others, and when.
type flow struct {
	r       *Replica
	members []memberFlow
	waits   bool // some member has deferred messages

	lastAck wal.Position // the index that this member acknowledged last, and the leader's term at that time
}

// noteReceived records that a message from a member has arrived.
func (f *flow) noteReceived(member uint64) {
	p := f.to(member)
	p.heard, p.heartbeats = f.r.ticks, 0
	if m := p.throttled; m != nil {
		// Send the withheld heartbeat now, because reads wait for it. On a high-latency link, a burst of reads can
		// reach heartbeatsMax before the first response arrives.
		p.throttled = nil
		if m.GetTerm() == f.r.term {
			f.r.shard.out.messages = append(f.r.shard.out.messages, Outgoing{From: f.r, Message: m})
		}
	}
	if member == f.r.lead {
		f.r.candidate.noteLeaderHeard()
	}
}

// holdBack reports whether an outgoing Raft message is deferred or dropped.
func (f *flow) holdBack(m *pb.Message) bool {
	switch m.GetType() {
	case pb.MsgHeartbeat:
		p := f.to(m.GetTo())
		if f.redundantHeartbeat(p, m) || f.deferHeartbeat(p, m) || f.throttleHeartbeat(p, m) {
			return true
		}
		if f.r.quiescence.offering && len(m.GetContext()) == 0 {
			m.Context = quiesceContext(quiesceOffer, f.r.quiescence.round)
		}
	case pb.MsgApp:
		p := f.to(m.GetTo())
		if len(m.GetEntries()) == 0 {
			f.deferCommitUpdate(p, m)
			return true
		}
		repeated := p.probe == m.GetIndex() && p.probeTerm == m.GetTerm()
		switch {
		case repeated && f.r.ticks-p.probeTick < heartbeatTicks:
			return true
		case repeated && p.probeOpen:
			// Heartbeats overtake large appends, so the first copy is probably still in flight. If it was lost, the
			// response to an empty append shows that; see endsProbe.
			m.Entries, p.probeEmptied = nil, true
		default:
			p.probeOpen, p.probeEmptied = largeAppend(m), false
		}
		p.probe, p.probeTerm, p.probeTick = m.GetIndex(), m.GetTerm(), f.r.ticks
		p.commitUpdate = nil // This append carries the commit index.
		return f.delay(p, m)
	case pb.MsgReadIndexResp:
		f.flushMember(f.to(m.GetTo()), &f.r.shard.out) // The reader needs the commit update.
	}
	return false
}

// largeAppend reports whether an append is too large to repeat after every heartbeat.
func largeAppend(m *pb.Message) bool {
	bytes := 0
	for _, e := range m.Entries {
		bytes += len(e.Data)
	}
	return bytes > repeatBytesMax
}

// endsProbe allows the last entries to be sent again once the member has responded. The rejection of an earlier append
// does not count, because Raft ignores it.
//
// It reports whether the response is to an emptied append whose entries the member lacks. Raft must not see that one: it
// would stop probing, and send its whole window to a member that may be dropping entries because its disk is full.
func (f *flow) endsProbe(m *pb.Message) (hide bool) {
	if m.GetType() != pb.MsgAppResp {
		return false
	}
	p := f.to(m.GetFrom())
	own := m.GetIndex() == p.probe && m.GetTerm() == p.probeTerm
	if m.GetReject() && !own {
		return false
	}
	hide = p.probeEmptied && own && !m.GetReject()
	p.probeOpen, p.probeEmptied = false, false
	return hide
}

// redundantHeartbeat reports whether a periodic heartbeat would tell neither side anything, because the member has
// acknowledged the whole log, whose end was sent to it since the previous heartbeat.
func (f *flow) redundantHeartbeat(p *memberFlow, m *pb.Message) bool {
	if len(m.GetContext()) > 0 || f.r.quiescence.offering || p.probeTerm != m.GetTerm() || f.r.ticks-p.probeTick > heartbeatTicks {
		return false
	}
	_, last := f.r.log.bounds.Range()
	return f.acked(p) == last && p.heard != 0
}

// shareCommitUpdates sends the deferred commit updates of a rarely written group along with other groups' appends. Its
// own next append would come too late to carry them, so they would need a socket write of their own.
func (f *flow) shareCommitUpdates(out *turnOutput) {
	for i := range f.members {
		if p := &f.members[i]; p.commitUpdate != nil && !p.appends.high() {
			f.flushMember(p, out)
		}
	}
}

// deferCommitUpdate holds back an append without entries. It waits for at least lateAfter, because Shard.SendLate
// tends to run just before the next proposal: the runtime fires timers when a request wakes it. The exception is a
// member that serves reads, because its reads may be waiting for the update.
func (f *flow) deferCommitUpdate(p *memberFlow, m *pb.Message) {
	s := f.r.shard
	if p.commitUpdate == nil {
		p.commitDue = 0
		if timed := s.now > 0; timed && f.r.ticks >= p.readUntil {
			p.commitDue = s.now + lateAfter
		}
	}
	p.commitUpdate = m
	s.late(f.r)
}

// withoutRepeatedAcks returns the responses of a log write. If the write advances the commit index, it omits
// acknowledgements that only repeat an earlier one, so that a commit update costs one message instead of two. A leader
// that has missed the earlier acknowledgement probes again after each heartbeat, and gets an answer as soon as a
// probe brings no new commit index.
func (f *flow) withoutRepeatedAcks(write *pb.Message) []*pb.Message {
	commits := write.GetCommit() > f.r.status.Load().Committed
	return slices.DeleteFunc(write.GetResponses(), func(m *pb.Message) bool {
		if m.GetType() != pb.MsgAppResp || m.GetReject() || m.GetTo() == f.r.cfg.ID {
			return false
		}
		ack := wal.Position{Index: m.GetIndex(), Term: m.GetTerm()}
		repeated := ack == f.lastAck
		f.lastAck = ack
		return repeated && commits
	})
}

// throttleHeartbeat counts a heartbeat, and reports whether it must be withheld because too many are unanswered.
func (f *flow) throttleHeartbeat(p *memberFlow, m *pb.Message) bool {
	p.throttled = nil
	p.heartbeats++
	if p.heartbeats > heartbeatsMax && p.heartbeatTick == f.r.ticks {
		if roundOf(m) != 0 {
			p.throttled = m
		}
		return true
	}
	p.heartbeatTick = f.r.ticks
	return false
}

// sendLate flushes deferred messages, and reports whether any remain. Unless all is set, it keeps appends that may wait
// longer. It also keeps commit updates that are recent, or if a replication round is about to start, because the next
// appends will carry them.
func (f *flow) sendLate(out *turnOutput, all bool) (left bool) {
	now, committed := f.r.shard.now, f.r.status.Load().Committed
	roundExpected := !f.r.inflight.roundInFlight() && f.r.expectsCommands(now)
	for i := range f.members {
		p := &f.members[i]
		left = f.flushHeartbeat(p, out, all) || left
		waits := !p.overdue(committed)
		if len(p.behind) == 0 {
			waits = p.commitUpdate != nil && (roundExpected || now < p.commitDue)
		}
		if waits && !all {
			left = true
			continue
		}
		f.flushMember(p, out)
	}
	return left
}

// flushMember sends a member its deferred appends and commit update.
func (f *flow) flushMember(p *memberFlow, out *turnOutput) {
	f.sendDelayed(p, out)
	if p.commitUpdate != nil && p.commitUpdate.GetTerm() == f.r.term && f.r.failed == nil {
		out.messages = append(out.messages, Outgoing{From: f.r, Message: p.commitUpdate})
	}
	p.commitUpdate = nil
}

// announceTerm notifies the members that have not yet responded to this new leader that its first entry is committed.
// Raft would wait for their responses first. If a former leader were removed from the group during that wait, it would
// never learn the outcome of its last commands.
func (f *flow) announceTerm(first Entry) {
	r := f.r
	for _, m := range r.listMembers() {
		if m.ID != r.cfg.ID && m.Match == 0 {
			update := &pb.Message{Type: pb.MsgApp.Enum(), From: &r.cfg.ID, To: &m.ID, Term: &first.Term, Index: &first.Index, LogTerm: &first.Term, Commit: &first.Index}
			r.shard.out.messages = append(r.shard.out.messages, Outgoing{From: r, Message: update})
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
