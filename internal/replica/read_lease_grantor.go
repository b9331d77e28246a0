package replica

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/planted"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// readLeaseGrantor grants read leases, and keeps the commit index from passing an entry that a lease holder lacks. Raft
// advances the commit index only as far as the append acknowledgements that it has seen, so the grantor caps them,
// including the leader's own.
type readLeaseGrantor struct {
	r *Replica

	// State that every member keeps. Times are by ReadLeaseConfig.Clock.
	supportedUntil time.Duration // when the leases that this member may have helped to confirm have expired
	votersUntil    time.Duration // the latest supportedUntil of the members that voted for this one

	// State that only a leader keeps.
	term      uint64
	waitUntil time.Duration // when the leases of earlier terms have expired; 0 once they have
	holders   []holder
	withheld  []withheldAck
}

// holder is another member that has requested a lease recently.
type holder struct {
	member    uint64
	expires   time.Duration // 0 unless it holds a lease
	requested time.Duration // when its last request arrived
	owed      uint64        // the leader's last index at that time, which the member must acknowledge to renew
}

// withheldAck is a member's highest append acknowledgement. The leader is holding it back from Raft, which has so far
// seen only a lower index.
type withheldAck struct {
	member uint64
	index  uint64
	passed uint64 // the part that Raft has seen
}

// grant registers a member as a lease holder, and then has a quorum confirm the request like any ReadIndex request. A
// refused request gets no response.
func (g *readLeaseGrantor) grant(member uint64, q readLeaseRequest) {
	r := g.r
	b := r.raft.BasicStatus()
	if r.readLeaseHolder.revision == 0 || b.RaftState != raft.StateLeader || r.appliedTerm != b.GetTerm() || q.term != b.GetTerm() ||
		!slices.Contains(r.conf.GetVoters(), member) {
		return
	}
	// The member must apply the log up to q.floor before it uses the lease. The lease cannot protect those entries:
	// they may commit without the member, or the member may have received them before it began to track written keys.
	st, _ := r.cfg.Log.State(r.cfg.Group)
	q.floor = st.Last
	if member != r.cfg.ID && !g.register(member, b.GetCommit(), st.Last) {
		return
	}
	g.noteSupport()
	if m := q.message(member, r.cfg.ID); member == r.cfg.ID || !r.reads.answerRead(m) {
		r.step(m)
	}
}

// register records a member's read lease, and reports whether it did. It refuses unless the member has acknowledged
// every entry that was in the leader's log when the member last requested a lease. A holder whose disk stalls therefore
// loses its lease as if it had crashed, and gets no new one until it has caught up.
func (g *readLeaseGrantor) register(member, commit, last uint64) bool {
	i := slices.IndexFunc(g.holders, func(h holder) bool { return h.member == member })
	if i < 0 {
		i, g.holders = len(g.holders), append(g.holders, holder{member: member, owed: commit})
	}
	h, now := &g.holders[i], g.r.cfg.Leases.Clock()
	g.r.flow.noteRead(member) // Its appends must not be deferred.
	current := g.acked(member) >= h.owed
	h.requested, h.owed = now, last
	if current {
		h.expires = now + LeaseWait
	}
	return current
}

func (g *readLeaseGrantor) acked(member uint64) uint64 { return g.r.flow.acked(g.r.flow.to(member)) }

// active reports whether this leader may have to withhold acknowledgements.
func (g *readLeaseGrantor) active() bool {
	return g.waitUntil != 0 || len(g.holders) > 0 || len(g.withheld) > 0
}

// limit returns the highest index that may be committed.
func (g *readLeaseGrantor) limit() uint64 {
	if g.waitUntil != 0 {
		return 0
	}
	limit := uint64(math.MaxUint64)
	for _, h := range g.holders {
		if h.expires != 0 && !planted.HolderSkipped.On() {
			limit = min(limit, g.acked(h.member))
		}
	}
	return limit
}

// intercept sees each message before Raft does, and reports whether Raft must not see it yet.
func (g *readLeaseGrantor) intercept(m *pb.Message) bool {
	switch m.GetType() {
	case pb.MsgAppResp:
		if !g.active() || m.GetReject() || m.GetTerm() != g.term || m.GetIndex() <= g.limit() {
			return false
		}
		i := slices.IndexFunc(g.withheld, func(a withheldAck) bool { return a.member == m.GetFrom() })
		if i < 0 {
			i, g.withheld = len(g.withheld), append(g.withheld, withheldAck{member: m.GetFrom()})
		}
		g.withheld[i].index = max(g.withheld[i].index, m.GetIndex())
		return true
	case pb.MsgHeartbeat:
		if roundOf(m) != 0 { // The response may confirm a lease.
			g.noteSupport()
		}
	case pb.MsgVoteResp:
		g.noteVote(m)
	}
	return false
}

// release drops the expired read leases. It then passes withheld append acknowledgements to Raft, up to the highest
// index that the remaining leases allow to commit.
func (g *readLeaseGrantor) release() {
	r := g.r
	if !g.active() || r.failed != nil {
		return
	}
	defer r.rescue()
	g.expire(r.cfg.Leases.Clock())
	limit := g.limit()
	for i := range g.withheld {
		if a := &g.withheld[i]; min(a.index, limit) > a.passed {
			a.passed = min(a.index, limit)
			r.step(&pb.Message{Type: pb.MsgAppResp.Enum(), From: new(a.member), To: &r.cfg.ID, Term: new(g.term), Index: new(a.passed)})
		}
	}
	g.withheld = slices.DeleteFunc(g.withheld, func(a withheldAck) bool { return a.passed == a.index })
}

func (g *readLeaseGrantor) expire(now time.Duration) {
	if now >= g.waitUntil {
		g.waitUntil = 0
	}
	for i := range g.holders {
		h := &g.holders[i]
		if h.expires == 0 || now < h.expires {
			continue
		}
		h.expires = 0
		if slices.ContainsFunc(g.withheld, func(a withheldAck) bool { return a.index > g.acked(h.member) }) {
			g.r.cfg.Leases.Stats.Timeouts.Add(1)
		}
	}
	g.holders = slices.DeleteFunc(g.holders, func(h holder) bool { return now >= h.requested+LeaseWait })
}

// noteSupport records that this member may have been part of the quorum that confirmed a read lease. It must then
// assume for LeaseWait that the lease is in use. noteSupport is also called when leases are enabled or reconfigured,
// because the member may have confirmed a lease before it applied that change.
func (g *readLeaseGrantor) noteSupport() {
	if g.r.readLeaseHolder.revision != 0 {
		g.supportedUntil = g.r.cfg.Leases.Clock() + LeaseWait
	}
}

// annotateVotes adds to this member's vote responses the remaining time of the leases that it helped to confirm. The
// quorum that confirmed a lease overlaps the quorum that elects a leader, so the new leader learns of every lease.
func (g *readLeaseGrantor) annotateVotes(responses []*pb.Message) {
	if g.r.readLeaseHolder.revision == 0 {
		return
	}
	for _, m := range responses {
		if m.GetType() == pb.MsgVoteResp {
			m.Context = binary.LittleEndian.AppendUint64(nil, uint64(max(0, g.supportedUntil-g.r.cfg.Leases.Clock())))
		}
	}
}

// noteVote records from a granted vote how long read leases of earlier leaders may still be valid, so that this member
// can wait them out once elected. If the vote does not say, it assumes the longest possible time, LeaseWait.
func (g *readLeaseGrantor) noteVote(m *pb.Message) {
	if g.r.cfg.Leases == nil || m.GetReject() {
		return
	}
	remaining := LeaseWait
	if c := m.GetContext(); len(c) == 8 {
		remaining = time.Duration(min(binary.LittleEndian.Uint64(c), uint64(LeaseWait)))
	}
	g.votersUntil = max(g.votersUntil, g.r.cfg.Leases.Clock()+remaining)
}

// noteRole resets the grantor when this member's Raft role changes. In a new leader, it also starts the wait for the
// read leases of earlier terms to expire. It must run before that leader sends anything.
func (g *readLeaseGrantor) noteRole(leader bool) {
	g.term, g.waitUntil, g.holders, g.withheld = 0, 0, nil, nil
	c := g.r.cfg.Leases
	if !leader || c == nil {
		return
	}
	g.term = g.r.raft.BasicStatus().GetTerm()
	if g.votersUntil > c.Clock() && g.mayHaveOldLeases() && !planted.LeaseNotAwaited.On() {
		g.waitUntil = g.votersUntil
		c.Stats.Timeouts.Add(1)
	}
}

// mayHaveOldLeases reports whether another member may still use a read lease from an earlier term. That is possible
// only if leases are enabled and the group has other voters. Each condition is checked in the applied state and in this
// leader's unapplied entries. Earlier states do not matter, because a holder drops its lease when leases are disabled
// or the membership changes.
func (g *readLeaseGrantor) mayHaveOldLeases() bool {
	r := g.r
	enabled, others := r.readLeaseHolder.revision != 0, !soleVoter(r.conf, r.cfg.ID)
	st, _ := r.cfg.Log.State(r.cfg.Group)
	for next := r.applied + 1; next <= st.Last && (!enabled || !others); {
		entries, err := r.log.Entries(next, st.Last+1, replayBytes)
		if err != nil || len(entries) == 0 {
			return true
		}
		for _, e := range entries {
			if e.GetType() != pb.EntryNormal {
				others = true
			} else if !enabled {
				enabled = r.anyCommand(e.GetData(), r.cfg.Leases.Scope.Enables)
			}
		}
		next += uint64(len(entries))
	}
	return enabled && others
}
