package replica

import (
	"cmp"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// Limits on the appends that are deferred for one member.
const (
	delayRounds = 7        // messages with entries
	delayBytes  = 64 << 10 // payload of the entries
	delayTurns  = 4        // calls of Shard.SendLate; a tick also ends the delay
	delayFrom   = 32       // rounds per tick above which appends are deferred; at lower rates there is rarely a second one to batch
	delayReads  = 10       // ticks after a member's read during which its appends are not deferred

	// unwatchedFactor multiplies delayRounds and delayTurns for a member without watchers, as long as the other members
	// keep committing.
	unwatchedFactor = 3
)

// unwatchedContext is the Context field of a follower's MsgAppResp if no watcher or other consumer runs on that
// follower. The leader may then send it larger batches. The Raft library and earlier releases ignore the field.
const unwatchedContext = "u"

// delayed holds the appends that are sent to one member as a batch.
//
// Regardless of its size, a round costs each member an fsync, two messages and several thread switches, but a commit
// needs only a majority. While rounds are frequent, the members with the oldest acknowledgements therefore receive
// several rounds together, at most a few milliseconds late. The fastest members still determine the write latency. If
// one of them stalls, another receives the round a moment later, acknowledges it and takes its place.
//
// Appends are never deferred for a member that serves linearizable reads, because those reads would wait for its fsync.
type delayed struct {
	behind []*pb.Message // the deferred appends, in order
	bytes  int
	turns  int // calls of SendLate since the first one was deferred

	unwatched bool   // the member's last acknowledgement said that it has no watchers
	committed uint64 // the leader's commit index at the last call of SendLate
	stalled   int    // calls of SendLate that have seen this commit index

	acked, ackedTerm uint64 // the last index that the member has fsynced, and the leader's term at that time
	readUntil        uint64 // the tick until which the member counts as serving reads

	appends rate
}

// rate tracks whether rounds are frequent.
type rate struct {
	tick   uint64
	rounds int  // in that tick
	busy   bool // they are many
	after  bool // rounds were frequent in the previous tick
}

// count records a round.
func (t *rate) count(tick uint64, many int) {
	if t.tick != tick {
		t.after = t.busy && t.tick+1 == tick
		t.tick, t.rounds, t.busy = tick, 0, false
	}
	t.rounds++
	t.busy = t.rounds > many
}

func (t *rate) high() bool { return t.busy || t.after }

// noteAck records an answer to an append.
func (f *flow) noteAck(m *pb.Message) {
	if m.GetType() != pb.MsgAppResp || m.GetReject() || m.GetTerm() != f.r.term {
		return
	}
	t := &f.to(m.GetFrom()).delayed
	if t.ackedTerm != f.r.term {
		t.acked, t.ackedTerm = 0, f.r.term
	}
	t.acked = max(t.acked, m.GetIndex())
	t.unwatched = string(m.GetContext()) == unwatchedContext
}

// markUnwatched tells the leader, in the acknowledgements among responses, if this member has no watchers.
func (f *flow) markUnwatched(responses []*pb.Message) {
	for _, m := range responses {
		if watched := f.r.cfg.Watched; m.GetType() == pb.MsgAppResp && m.GetTo() != f.r.cfg.ID && watched != nil && !watched() {
			m.Context = []byte(unwatchedContext)
		}
	}
}

// limit scales delayRounds or delayTurns for this member.
func (t *delayed) limit(n int) int {
	if t.unwatched {
		return n * unwatchedFactor
	}
	return n
}

// overdue counts a call of SendLate, and reports whether the deferred appends must be sent now. If the commit index has
// stopped advancing, either the writes have ended or the majority needs this member.
func (t *delayed) overdue(committed uint64) bool {
	if committed != t.committed {
		t.committed, t.stalled = committed, 0
	}
	t.turns++
	t.stalled++
	return t.turns >= t.limit(delayTurns) || min(t.turns, t.stalled) >= delayTurns
}

// noteRead records that a member has requested a read index.
func (f *flow) noteRead(member uint64) { f.to(member).readUntil = f.r.ticks + delayReads }

// delay holds back an append message with entries, so that it can be sent together with later ones. It reports whether
// it did.
func (f *flow) delay(p *memberFlow, m *pb.Message) bool {
	t := &p.delayed
	t.appends.count(f.r.ticks, cmp.Or(f.r.cfg.DelayFrom, delayFrom))
	size := 0
	for _, e := range m.GetEntries() {
		size += len(e.GetData())
	}
	if len(t.behind) >= t.limit(delayRounds) || t.bytes+size > delayBytes || !f.mayDelay(p) {
		f.sendDelayed(p, &f.r.shard.out)
		return false
	}
	t.behind = append(t.behind, m)
	t.bytes += size
	f.r.shard.late(f.r)
	return true
}

// mayDelay reports whether appends to member p may be deferred. That requires the leader and the members that are ahead
// of p to form a majority, so that commits do not wait for p.
func (f *flow) mayDelay(p *memberFlow) bool {
	voters := f.r.conf.GetVoters()
	switch {
	case !p.appends.high(), f.r.ticks < p.readUntil, len(f.r.conf.GetVotersOutgoing()) > 0:
		return false
	case f.r.inflight.pipeline.open():
		return false // Network latency dominates, so it is faster to send to all and use the first acknowledgement.
	case !slices.Contains(voters, f.r.cfg.ID) || !slices.Contains(voters, p.member):
		return false
	}
	ahead := 0
	for i := range f.members {
		if o := &f.members[i]; o.member != p.member && slices.Contains(voters, o.member) && f.isAhead(o, p) {
			ahead++
		}
	}
	return ahead >= len(voters)/2
}

func (f *flow) isAhead(o, p *memberFlow) bool {
	a, b := f.acked(o), f.acked(p)
	return a > b || a == b && o.member < p.member
}

func (f *flow) acked(p *memberFlow) uint64 {
	if p.ackedTerm != f.r.term {
		return 0
	}
	return p.acked
}

// sendDelayed sends the deferred appends.
func (f *flow) sendDelayed(p *memberFlow, out *turnOutput) {
	t := &p.delayed
	for _, m := range t.behind {
		if m.GetTerm() == f.r.term && f.r.failed == nil {
			out.messages = append(out.messages, Outgoing{From: f.r, Message: m})
		}
	}
	clear(t.behind)
	t.behind, t.bytes, t.turns = t.behind[:0], 0, 0
}
