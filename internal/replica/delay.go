package replica

import (
	"cmp"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// Bounds of what is sent to a member later than to others.
const (
	delayRounds = 7        // messages with entries
	delayBytes  = 64 << 10 // payload of the entries
	delayTurns  = 4        // calls of Shard.SendLate; a tick ends the wait, too
	delayFrom   = 32       // rounds a tick may have before a member may be sent entries later: with fewer, delayTurns seldom joins two
	delayReads  = 10       // ticks after a read of a member in which it does not
)

// delayed holds what is sent to one member some rounds at once.
//
// A round costs each member a sync, two messages and some switches between threads, however much it
// carries, and a majority is enough. So while many rounds follow one another, members beyond the
// majority get several of them together, a few milliseconds late at most. They are those that
// acknowledged least: the quickest decide how long a write takes, as ever, and if one of them falls
// silent, another one hears of the round a moment later, acknowledges it, and takes its place.
//
// To a member that is asked for linearizable reads nothing is sent later: they would wait for its sync.
type delayed struct {
	behind []*pb.Message // appends that wait, in order
	bytes  int
	turns  int // calls of SendLate since there are any

	acked, ackedTerm uint64 // how far the member's log is known to be on its disk, and the leader's term then
	readUntil        uint64 // the tick until which it is taken for one that reads

	appends rate
}

// rate tells whether many rounds follow one another.
type rate struct {
	tick   uint64
	rounds int  // in that tick
	busy   bool // they are many
	after  bool // there were many in the one before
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
}

// noteRead records that a member reads.
func (f *flow) noteRead(member uint64) { f.to(member).readUntil = f.r.ticks + delayReads }

// delay keeps an append with entries for later, and reports whether it did.
func (f *flow) delay(p *memberFlow, m *pb.Message) bool {
	t := &p.delayed
	t.appends.count(f.r.ticks, cmp.Or(f.r.cfg.DelayFrom, delayFrom))
	size := 0
	for _, e := range m.GetEntries() {
		size += len(e.GetData())
	}
	if len(t.behind) == delayRounds || t.bytes+size > delayBytes || !f.mayDelay(p) {
		f.sendDelayed(p, &f.r.shard.out)
		return false
	}
	t.behind = append(t.behind, m)
	t.bytes += size
	f.r.shard.late(f.r)
	return true
}

// mayDelay reports whether the members that are ahead of p are a majority together with this leader.
func (f *flow) mayDelay(p *memberFlow) bool {
	voters := f.r.conf.GetVoters()
	switch {
	case !p.appends.high(), f.r.ticks < p.readUntil, len(f.r.conf.GetVotersOutgoing()) > 0:
		return false
	case f.r.inflight.pipeline.open():
		return false // The network is the wait, and the first of several acknowledgements comes sooner than a chosen one.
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

// sendDelayed sends what waits.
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
