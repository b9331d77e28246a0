package replica

import (
	"encoding/binary"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// A group that nobody uses is quiesced: its members do not tick, and its leader sends no heartbeats. Nothing
// that Raft promises depends on ticks; they are how a leader that died is found out. A quiesced group is notified
// that by its servers, whose liveness messages stand for the heartbeats of all quiesced groups between them:
//
//	leader    nothing to do for quiesceAfter: its heartbeats become offers to quiesce
//	follower  has and has executed all that the leader has: answers that it agrees, and quiesces
//	leader    all agreed: quiesces
//
// A member wakes, ticks again and so can elect, when anything reaches it but an offer: a proposal, a read, a
// message; when the server that it depends on was not heard of for silentTicks, or its connection was
// lost. A follower that wakes tells the leader, whose heartbeats wake the others. The time that a server was
// silent counts as if the group had been awake: its election comes no later.
//
// What nobody thought of has a bound: the leader repeats its offer every quiesceRound ticks, and who misses three
// of them, or the answers, wakes.
const (
	quiesceAfter = 50
	silentTicks  = 3 * LivenessTicks
	quiesceRound = quiesceSlices * quiesceStep

	// Quiesced replicas are looked after in slices, one each quiesceStep ticks.
	quiesceSlices = 8
	quiesceStep   = 16
)

// LivenessTicks is how often a server has to tell others that it lives, in ticks; see Shard.Alive.
const LivenessTicks = heartbeatTicks

// quiescence is what a replica knows of whether its group is quiesced.
type quiescence struct {
	r *Replica

	quiesced bool
	ticking  bool   // in the shard's list of those that tick
	busy     uint64 // tick of the last work
	offering bool   // heartbeats are offers
	round    uint64 // of offers; agreements to older ones do not count
	offered  uint64 // tick of the shard at which a follower was last offered to quiesce
}

// An offer to quiesce and its answer are a heartbeat and a response to one, with a context that Raft's own
// never have: their contexts have eight bytes.
const (
	quiesceOffer  = '?'
	quiesceAgreed = '!'
)

func quiesceContext(what byte, round uint64) []byte {
	return binary.LittleEndian.AppendUint64([]byte{what}, round)
}

// quiesceRoundOf reports whether a message is of the given type and has such a context, and the round.
func quiesceRoundOf(m *pb.Message, typ pb.MessageType, what byte) (round uint64, ok bool) {
	c := m.GetContext()
	if m.GetType() != typ || len(c) != 9 || c[0] != what {
		return 0, false
	}
	return binary.LittleEndian.Uint64(c[1:]), true
}

// home is what a shard knows of another server.
type home struct {
	server uint64
	heard  uint64 // tick of the shard at which it last said that it lives
	silent bool
}

// Alive tells the shard that another server lives, with all that it leads. Any goroutine.
func (s *Shard) Alive(server uint64) { s.push(event{kind: evAlive, server: server}) }

// Lost tells the shard that another server may be gone, before its silence does. Any goroutine.
func (s *Shard) Lost(server uint64) { s.push(event{kind: evLost, server: server}) }

// Ticks is how many ticks the shard has done. The server watches it to notice a shard that hangs. Any goroutine.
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

// listen wakes what depends on servers that have fallen silent.
func (s *Shard) listen() {
	for i := range s.homes {
		if h := &s.homes[i]; !h.silent && s.ticks.Load()-h.heard > silentTicks {
			h.silent = true
			s.wakeHome(h)
		}
	}
}

// wakeHome wakes the members that depend on a server: followers of a leader there, and leaders of a
// follower there.
func (s *Shard) wakeHome(h *home) {
	silence := min(s.ticks.Load()-h.heard, electionTicks-1)
	for _, r := range s.order {
		if r.quiescence.quiesced && r.quiescence.dependsOn(h.server) {
			s.mark(r)
			r.quiescence.makeUpFor(silence)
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

// makeUpFor makes up for ticks without a word of the others.
func (q *quiescence) makeUpFor(ticks uint64) {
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

// mark is called when there is work for the replica. A quiesced follower wakes its leader.
func (s *Shard) mark(r *Replica) {
	if r.quiescence.quiesced && r.failed == nil {
		s.wake(r)
		r.quiescence.wakeMember(r.lead)
	}
	r.quiescence.busy = r.ticks
	s.touch(r)
}

// wakeMember wakes another member: Raft makes nothing of such a response.
func (q *quiescence) wakeMember(member uint64) {
	if member == 0 || member == q.r.cfg.ID {
		return
	}
	m := &pb.Message{Type: pb.MsgHeartbeatResp.Enum(), From: &q.r.cfg.ID, To: &member, Term: new(q.r.term)}
	q.r.shard.out.messages = append(q.r.shard.out.messages, Outgoing{From: q.r, Message: m})
}

// wakeMembers wakes those who trust that this member leads, when it ends without its server.
func (q *quiescence) wakeMembers() {
	if q.r.lead == q.r.cfg.ID && (q.quiesced || q.offering) {
		for _, id := range q.r.conf.GetVoters() {
			q.wakeMember(id)
		}
	}
}

// receive handles a message of another member.
func (s *Shard) receive(r *Replica, m *pb.Message) {
	if r.failed != nil || !r.guard.screen(m) {
		return
	}
	from := m.GetFrom()
	r.flow.noteReceived(from)
	r.flow.noteAck(m)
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
				m.Context = nil // Raft would read eight bytes of any other.
			}
			r.flow.noteConfirmation(m)
		default:
			if from == r.lead {
				s.wake(r) // It knows.
			}
			s.mark(r)
		}
	}
	if !r.reads.answerRead(m) {
		r.step(m)
		r.candidate.campaignInstead(m)
		r.tellCommitted(m)
	}
	s.touch(r)
}

// offered answers an offer. Raft answers heartbeats with their context.
func (s *Shard) offered(r *Replica, m *pb.Message, round uint64) {
	if !r.quiescence.mayFollow(m) {
		m.Context = nil
		s.wake(r)
		return
	}
	m.Context = quiesceContext(quiesceAgreed, round)
	r.quiescence.quiesced, r.quiescence.offered = true, s.ticks.Load()
}

// agreed takes an answer to an offer, and quiesces with the last one.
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
		if id != r.cfg.ID && !r.flow.to(id).agreed {
			return
		}
	}
	r.quiescence.quiesced = true
}

// considerQuiescing is called each tick of a leader: shall its heartbeats be offers?
func (q *quiescence) considerQuiescing() {
	alone := soleVoter(q.r.conf, q.r.cfg.ID) // It has nobody to ask or to wake again, and so no reason to wait.
	if q.r.lead != q.r.cfg.ID || !alone && q.r.ticks-q.busy <= quiesceAfter || !q.mayQuiesce() {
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

// mayQuiesce reports whether this member leads and has nothing to do, and all others have all that it has.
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

// mayFollow reports whether this member follows the leader that offers, and has all that it has.
func (q *quiescence) mayFollow(m *pb.Message) bool {
	last, ok := q.isIdle()
	b := q.r.raft.BasicStatus()
	return ok && b.RaftState == raft.StateFollower && b.Lead == m.GetFrom() && b.GetTerm() == m.GetTerm() &&
		b.GetCommit() == last && m.GetCommit() == last && q.isLive(m.GetFrom())
}

// isIdle reports whether nothing waits here, and where log and state end.
func (q *quiescence) isIdle() (last uint64, ok bool) {
	reads := &q.r.reads
	switch {
	case q.r.cfg.Home == nil, q.r.cfg.LogOnly, q.r.failed != nil, q.r.installing, q.r.held, q.r.candidate.campaignAt != 0, q.r.appends > 0, len(q.r.applies) > 0, len(q.r.inflight.batches) > 0,
		q.r.pending.len() > 0, len(reads.asked) > 0, len(reads.waiting) > 0, len(reads.known) > 0:
		return 0, false
	}
	st, ok := q.r.cfg.Log.State(q.r.cfg.Group)
	return q.r.applied, ok && st.Last == q.r.applied
}

// isLive reports whether the server of a member was heard of lately.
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

// checkQuiesced is called each tick, and now and then looks at a part of those that are quiesced.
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

// checkOne repeats the offer of a quiesced leader, or wakes who does not hear of the others any more.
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
