package replica

import (
	"encoding/binary"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// An idle group is quiesced: its members stop ticking, and its leader sends no heartbeats. Raft's safety does not
// depend on ticks, which only detect a failed leader. For quiesced groups, the liveness messages between two servers
// replace the heartbeats of all groups that they share. A group quiesces in three steps:
//
//	leader    idle for quiesceAfter: its heartbeats become offers to quiesce
//	follower  has stored and applied the leader's whole log: agrees, and quiesces
//	leader    all followers have agreed: quiesces
//
// A member wakes on a proposal, a read, or any message other than an offer. It also wakes when a server that it depends
// on is silent for silentTicks or disconnects. That silence counts toward its election timeout, so failover is as fast
// as in an active group. A follower that wakes notifies the leader, whose heartbeats wake the others.
//
// As a backstop, the leader repeats its offer every quiesceRound ticks. A follower wakes after it misses three offers,
// and the leader after it misses three replies.
const (
	quiesceAfter = 50
	// A shard with more ticking replicas than this shortens quiesceAfter in proportion. The heartbeats of thousands of
	// groups that are each written about once a second would otherwise cost more than the writes.
	tickingCheap = 32

	silentTicks  = 3 * LivenessTicks
	quiesceRound = quiesceSlices * quiesceStep

	// The replicas are divided into quiesceSlices sets. Every quiesceStep ticks, the quiesced ones in the next set are
	// checked.
	quiesceSlices = 8
	quiesceStep   = 16
)

// LivenessTicks is the interval, in ticks, at which a server must send liveness messages; see Shard.Alive.
const LivenessTicks = heartbeatTicks

// quiescence tracks whether a replica's group is quiesced.
type quiescence struct {
	r *Replica

	quiesced bool
	ticking  bool   // the replica is in the shard's list of ticking replicas
	busy     uint64 // tick of the last work
	offering bool   // heartbeats are offers
	round    uint64 // numbers the offers; agreements to older ones are ignored
	offered  uint64 // shard tick at which this follower received the last offer
}

// An offer to quiesce is a heartbeat, and an agreement is a heartbeat response. Both have a nine-byte context, which
// distinguishes them from Raft's own eight-byte contexts.
const (
	quiesceOffer  = '?'
	quiesceAgreed = '!'
)

func quiesceContext(what byte, round uint64) []byte {
	return binary.LittleEndian.AppendUint64([]byte{what}, round)
}

// quiesceRoundOf returns the round number in a leader's offer to quiesce or in a follower's agreement. ok is false
// unless the message has type typ and its context begins with the byte what.
func quiesceRoundOf(m *pb.Message, typ pb.MessageType, what byte) (round uint64, ok bool) {
	c := m.GetContext()
	if m.GetType() != typ || len(c) != 9 || c[0] != what {
		return 0, false
	}
	return binary.LittleEndian.Uint64(c[1:]), true
}

// home is a shard's record of another server's liveness.
type home struct {
	server uint64
	heard  uint64 // shard tick of its last liveness message
	silent bool
}

// Alive records a liveness message from another server. Any goroutine may call it.
func (s *Shard) Alive(server uint64) { s.push(event{kind: evAlive, server: server}) }

// Lost reports that the connection to a server is lost, so that its groups need not wait for a timeout. Any goroutine
// may call it.
func (s *Shard) Lost(server uint64) { s.push(event{kind: evLost, server: server}) }

// Ticks returns the number of ticks so far. The server watches this count to detect a hung shard. Any goroutine may
// call it.
func (s *Shard) Ticks() uint64 { return s.ticks.Load() }

func (s *Shard) home(server uint64) *home {
	for i := range s.homes {
		if s.homes[i].server == server {
			return &s.homes[i]
		}
	}
	s.homes = append(s.homes, home{server: server})
	return &s.homes[len(s.homes)-1]
}

func (s *Shard) alive(server uint64) {
	h := s.home(server)
	h.heard, h.silent = s.ticks.Load(), false
}

func (s *Shard) lost(server uint64) {
	if h := s.home(server); !h.silent {
		h.silent = true
		s.wakeHome(h)
	}
}

// listen checks for servers that have sent no liveness message for silentTicks, and wakes the quiesced replicas whose
// leader or followers are on them.
func (s *Shard) listen() {
	for i := range s.homes {
		if h := &s.homes[i]; !h.silent && s.ticks.Load()-h.heard > silentTicks {
			h.silent = true
			s.wakeHome(h)
		}
	}
}

// wakeHome wakes the quiesced replicas that depend on a server: those whose leader is on that server, and leaders with
// a follower on it.
func (s *Shard) wakeHome(h *home) {
	silence := min(s.ticks.Load()-h.heard, electionTicks-1)
	for _, r := range s.order {
		if r.quiescence.quiesced && r.quiescence.dependsOn(h.server) {
			s.mark(r)
			r.quiescence.advanceTimer(silence)
		}
	}
}

func (q *quiescence) dependsOn(server uint64) bool {
	if q.r.lead != q.r.cfg.ID {
		return q.r.cfg.Home(q.r.lead) == server
	}
	for _, id := range q.r.conf.GetVoters() {
		if id != q.r.cfg.ID && q.r.cfg.Home(id) == server {
			return true
		}
	}
	return false
}

// advanceTimer advances the election timer of a replica that wakes because another member's server has gone silent.
// ticks is the length of that silence, which counts toward the election timeout.
func (q *quiescence) advanceTimer(ticks uint64) {
	defer q.r.rescue()
	q.r.ticks += ticks
	q.busy = q.r.ticks
	if q.r.lead != q.r.cfg.ID {
		for range ticks { // Fewer than any election timeout.
			q.r.raft.Tick()
		}
	}
}

// wake makes the replica tick again.
func (s *Shard) wake(r *Replica) {
	if !r.quiescence.quiesced {
		return
	}
	r.quiescence.quiesced, r.quiescence.offering, r.quiescence.busy = false, false, r.ticks
	s.tickFromNowOn(r)
}

func (s *Shard) tickFromNowOn(r *Replica) {
	if !r.quiescence.ticking {
		r.quiescence.ticking = true
		s.ticking = append(s.ticking, r)
	}
}

// mark schedules a replica that has work to do, and restarts its idle time. If the replica is quiesced, mark wakes it
// and its leader.
func (s *Shard) mark(r *Replica) {
	if r.quiescence.quiesced && r.failed == nil {
		s.wake(r)
		r.quiescence.wakeMember(r.lead)
	}
	r.quiescence.busy = r.ticks
	s.touch(r)
}

// wakeMember wakes another member with a heartbeat response, which has no other effect on Raft.
func (q *quiescence) wakeMember(member uint64) {
	if member == 0 || member == q.r.cfg.ID {
		return
	}
	m := &pb.Message{Type: pb.MsgHeartbeatResp.Enum(), From: &q.r.cfg.ID, To: &member, Term: new(q.r.term)}
	q.r.shard.out.messages = append(q.r.shard.out.messages, Outgoing{From: q.r, Message: m})
}

// wakeMembers wakes the followers when this leader stops while its server keeps running.
func (q *quiescence) wakeMembers() {
	if q.r.lead == q.r.cfg.ID && (q.quiesced || q.offering) {
		for _, id := range q.r.conf.GetVoters() {
			q.wakeMember(id)
		}
	}
}

// receive handles a message from another member.
func (s *Shard) receive(r *Replica, m *pb.Message) {
	if r.failed != nil || !r.guard.screen(m) {
		return
	}
	from := m.GetFrom()
	r.flow.noteReceived(from)
	r.flow.noteAck(m)
	if r.flow.endsProbe(m) {
		return
	}
	if at, ok := committedOf(m); ok {
		r.learnCommitted(from, at)
		s.mark(r)
		return
	}
	if round, ok := quiesceRoundOf(m, pb.MsgHeartbeat, quiesceOffer); ok {
		s.offered(r, m, round)
	} else if round, ok := quiesceRoundOf(m, pb.MsgHeartbeatResp, quiesceAgreed); ok {
		m.Context = nil
		if m.GetTerm() == r.term {
			s.agreed(r, from, round)
		}
	} else {
		switch m.GetType() {
		case pb.MsgHeartbeat:
			s.wake(r)
		case pb.MsgHeartbeatResp:
			s.wake(r)
			r.flow.to(from).agreed = false
			if len(m.GetContext()) != 8 {
				m.Context = nil // Raft expects any context to have eight bytes.
			}
			r.flow.noteConfirmation(m)
		default:
			if from == r.lead {
				s.wake(r) // It knows.
			}
			s.mark(r)
		}
	}
	if request, ok := readLeaseRequestOf(m); ok {
		r.grantor.grant(from, request)
	} else if !r.reads.answerRead(m) {
		r.step(m)
		r.candidate.keepPreVote(m)
		r.candidate.campaignInstead(m)
		r.tellCommitted(m)
	}
	s.touch(r)
}

// offered handles a leader's heartbeat that offers to quiesce. If this follower agrees, it quiesces and puts its
// agreement in the heartbeat's context, which Raft copies into the response.
func (s *Shard) offered(r *Replica, m *pb.Message, round uint64) {
	if !r.quiescence.mayFollow(m) {
		m.Context = nil
		s.wake(r)
		return
	}
	m.Context = quiesceContext(quiesceAgreed, round)
	r.quiescence.quiesced, r.quiescence.offered = true, s.ticks.Load()
}

// agreed records that a follower has accepted the leader's offer to quiesce. The leader quiesces once all voters have
// accepted. Status.Members then stays as it is until the leader wakes, so it must list every voter as active.
func (s *Shard) agreed(r *Replica, member, round uint64) {
	p := r.flow.to(member)
	if !r.quiescence.offering || round != r.quiescence.round {
		return
	}
	p.agreed, p.repeated = true, s.ticks.Load()
	if r.quiescence.quiesced || !r.quiescence.mayQuiesce() {
		return
	}
	for _, id := range r.conf.GetVoters() {
		if id == r.cfg.ID {
			continue
		}
		if p := r.flow.to(id); !p.agreed || !r.active(p.heard) {
			return
		}
	}
	r.quiescence.quiesced, r.membersDue = true, true
}

// considerQuiescing runs on each tick. Once a leader has been idle long enough, it starts to offer quiescence to the
// followers in its heartbeats. A sole voter quiesces as soon as it is idle.
func (q *quiescence) considerQuiescing() {
	alone := soleVoter(q.r.conf, q.r.cfg.ID) // Waking a sole voter costs nothing, so it need not wait.
	if q.r.lead != q.r.cfg.ID || !alone && q.r.ticks-q.busy <= q.r.shard.idleTicks() || !q.mayQuiesce() {
		q.offering = false
		return
	}
	if alone {
		q.quiesced = true
		return
	}
	if q.offering {
		return
	}
	q.offering = true
	q.round++
	for i := range q.r.flow.members {
		q.r.flow.members[i].agreed = false
	}
}

// idleTicks returns how long a leader must be idle before it offers to quiesce.
func (s *Shard) idleTicks() uint64 {
	return uint64(quiesceAfter * tickingCheap / max(tickingCheap, len(s.ticking)))
}

// mayQuiesce reports whether this member is an idle leader whose followers all have its whole log.
func (q *quiescence) mayQuiesce() bool {
	last, ok := q.isIdle()
	b := q.r.raft.BasicStatus()
	switch {
	case !ok, b.RaftState != raft.StateLeader, b.LeadTransferee != 0, q.r.flow.waits, q.r.appliedTerm != b.GetTerm(), b.GetCommit() != last:
		return false
	case len(q.r.conf.GetLearners()) > 0, len(q.r.conf.GetVotersOutgoing()) > 0, len(q.r.conf.GetLearnersNext()) > 0:
		return false
	}
	all := true
	q.r.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if id != q.r.cfg.ID {
			all = all && pr.State == tracker.StateReplicate && pr.Match == last && q.isLive(id)
		}
	})
	return all
}

// mayFollow reports whether this member may accept m, a leader's offer to quiesce. It must be an idle follower of that
// leader and have the leader's whole log.
func (q *quiescence) mayFollow(m *pb.Message) bool {
	last, ok := q.isIdle()
	b := q.r.raft.BasicStatus()
	return ok && b.RaftState == raft.StateFollower && b.Lead == m.GetFrom() && b.GetTerm() == m.GetTerm() &&
		b.GetCommit() == last && m.GetCommit() == last && q.isLive(m.GetFrom())
}

// isIdle reports whether the replica has no pending work and has applied its whole log. last is the applied index.
func (q *quiescence) isIdle() (last uint64, ok bool) {
	reads := &q.r.reads
	switch {
	case q.r.cfg.Home == nil, q.r.cfg.LogOnly, q.r.failed != nil, q.r.installing, q.r.held, q.r.candidate.campaignAt != 0, q.r.appends > 0, len(q.r.applies) > 0, len(q.r.inflight.batches) > 0,
		q.r.pending.len() > 0, len(reads.asked) > 0, len(reads.waiting) > 0, len(reads.known) > 0, q.r.readLeaseHolder.lease.Load() != nil:
		return 0, false
	}
	st, ok := q.r.cfg.Log.State(q.r.cfg.Group)
	return q.r.applied, ok && st.Last == q.r.applied
}

// isLive reports whether a member's server has sent a liveness message recently.
func (q *quiescence) isLive(member uint64) bool {
	server := q.r.cfg.Home(member)
	if server == 0 {
		return false
	}
	for i := range q.r.shard.homes {
		if h := &q.r.shard.homes[i]; h.server == server {
			return !h.silent
		}
	}
	return false
}

// checkQuiesced is called on each tick. Every quiesceStep ticks, it runs checkOne on the next 1/quiesceSlices of the
// quiesced replicas, which spreads the work over time.
func (s *Shard) checkQuiesced() {
	now := s.ticks.Load()
	if now%quiesceStep != 0 {
		return
	}
	for i := int(now / quiesceStep % quiesceSlices); i < len(s.order); i += quiesceSlices {
		if r := s.order[i]; r.quiescence.quiesced && r.failed == nil {
			s.checkOne(r)
		}
	}
}

// checkOne checks one quiesced replica. A leader repeats its offer to quiesce, which serves as a slow heartbeat. A
// follower wakes up if it has missed three offers, and a leader if it has missed three replies from a follower.
func (s *Shard) checkOne(r *Replica) {
	missed := func(at uint64) bool { return s.ticks.Load()-at > 3*quiesceRound }
	if r.lead != r.cfg.ID {
		if missed(r.quiescence.offered) {
			s.mark(r)
		}
		return
	}
	for _, id := range r.conf.GetVoters() {
		if id == r.cfg.ID {
			continue
		}
		if missed(r.flow.to(id).repeated) {
			s.mark(r)
			return
		}
		m := &pb.Message{
			Type: pb.MsgHeartbeat.Enum(), From: &r.cfg.ID, To: &id, Term: new(r.term), Commit: new(r.applied),
			Context: quiesceContext(quiesceOffer, r.quiescence.round),
		}
		s.out.messages = append(s.out.messages, Outgoing{From: r, Message: m})
	}
}
