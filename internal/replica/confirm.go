package replica

import (
	"cmp"
	"encoding/binary"

	pb "go.etcd.io/raft/v3/raftpb"
)

// confirmTurns is the number of calls of Shard.SendLate after which a deferred heartbeat is sent. It is 2 because the
// first call may come immediately after the heartbeat was deferred.
const confirmTurns = 2

// confirmations lets a leader confirm reads with no more members than a quorum needs.
//
// Raft confirms each batch (round) of reads by sending every member a heartbeat, and needs only a majority of
// responses. When rounds are frequent, only the members that answered the previous round in time get the next heartbeat
// immediately. The other heartbeats are deferred, and dropped if the round completes first. If a member stops
// answering, the deferred heartbeats are sent a moment later and another member takes its place. The first round of
// each tick goes to all members, to find the fastest ones again and to show the rest that the leader is alive. No
// heartbeat is deferred while reads are pipelined, because CPU time is not the limit then.
type confirmations struct {
	reads             rate
	asked             uint64      // the member's latest round, whether sent or deferred
	answered          uint64      // the latest round that the member answered
	answeredTerm      uint64      // the term of that round; each term counts its rounds from 1
	surplus           bool        // the last round completed without its answer
	deferredHeartbeat *pb.Message // the deferred heartbeat
	waited            int         // calls of Shard.SendLate since it was deferred
}

// roundOf returns the number of the round (batch) of reads that a heartbeat or its response confirms, or 0 if there is
// none.
func roundOf(m *pb.Message) uint64 {
	if c := m.GetContext(); len(c) == 8 {
		return binary.LittleEndian.Uint64(c)
	}
	return 0
}

// deferHeartbeat defers a heartbeat that confirms reads if the member is not needed for the quorum, and reports whether
// it did.
func (f *flow) deferHeartbeat(p *memberFlow, m *pb.Message) bool {
	round := roundOf(m)
	if round == 0 || round == p.asked { // A periodic heartbeat.
		return false
	}
	p.asked = round
	p.reads.count(f.r.ticks, cmp.Or(f.r.cfg.DelayFrom, delayFrom))
	if !p.surplus || !p.reads.high() || p.reads.rounds == 1 || f.r.reads.pipeline.open() {
		return false
	}
	if p.deferredHeartbeat == nil {
		p.waited = 0
	}
	p.deferredHeartbeat = m
	f.r.shard.late(f.r)
	return true
}

// noteConfirmation records a response to a heartbeat that confirms a round of reads. Once a quorum has responded, it
// drops the deferred heartbeats of that round, but keeps those of later rounds.
func (f *flow) noteConfirmation(m *pb.Message) {
	p, round := f.to(m.GetFrom()), roundOf(m)
	if round == 0 || m.GetTerm() != f.r.term || f.hasAnswered(p, round) {
		return
	}
	p.answered, p.answeredTerm = round, f.r.term
	voters, answers := f.r.conf.GetVoters(), 0
	for _, id := range voters {
		if id == f.r.cfg.ID || f.hasAnswered(f.to(id), round) {
			answers++
		}
	}
	if answers != len(voters)/2+1 || len(f.r.conf.GetVotersOutgoing()) > 0 {
		return
	}
	for i := range f.members {
		o := &f.members[i]
		o.surplus = !f.hasAnswered(o, round)
		if roundOf(o.deferredHeartbeat) <= round {
			o.deferredHeartbeat = nil
		}
	}
}

func (f *flow) hasAnswered(p *memberFlow, round uint64) bool {
	return p.answeredTerm == f.r.term && p.answered >= round
}

// flushHeartbeat sends a member's deferred heartbeat once it has waited long enough, or immediately if the argument now
// is true. It reports whether the heartbeat is still deferred.
func (f *flow) flushHeartbeat(p *memberFlow, out *turnOutput, now bool) bool {
	m := p.deferredHeartbeat
	if m == nil {
		return false
	}
	p.waited++
	if p.waited < confirmTurns && !now {
		return true
	}
	p.deferredHeartbeat = nil
	if m.GetTerm() == f.r.term && f.r.failed == nil && !f.throttleHeartbeat(p, m) {
		out.messages = append(out.messages, Outgoing{From: f.r, Message: m})
	}
	return false
}
