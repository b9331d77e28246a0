package replica

import (
	"slices"
	"sync"
	"time"
)

// This file is the one place where a leader computes how far a follower's log is behind. Callers apply their own limits:
//
//	promotion of a learner    CaughtUp     Lag.Committed of at most caughtUp entries
//	transfer of leadership    CanTakeOver  the same, and not Lag.Trails
//	change of the voters      Pace         a majority has what was committed within paceMax
//	"current" in stream info  (cluster)    Lag.Entries of at most api.LagInFlight, and not Lag.Trails
//
// A leader does not know what a follower has applied, so each follower measures that itself; see package progress.

const (
	// caughtUp is how many log entries a learner may be behind when it is made a voter.
	caughtUp = 256

	// trailTicks is the interval at which the commit index is sampled. Two intervals are less than the election timeout,
	// after which Raft abandons a leadership transfer.
	trailTicks = electionTicks / 3

	// paceMax is the most replication lag that a majority of the new voters may have for a membership change to proceed.
	paceMax = 2 * time.Second
)

// Lag is how far a member's log is behind its leader's.
type Lag struct {
	Entries   uint64 // of the leader's log that the member lacks
	Committed uint64 // those of them that are committed
	Trails    bool   // it lacks entries that were committed trailTicks ago or earlier

	// Known is false until the member has acknowledged an entry to this leader. The other fields assume an empty log then.
	Known bool
	// Replicating is set if the member responds, and receives entries rather than a snapshot.
	Replicating bool
}

// lacks returns how many of the entries up to index the member is not known to have.
func (m *Member) lacks(index uint64) uint64 { return index - min(index, m.Match) }

// Member returns what a leader knows of a member, or nil.
func (st *Status) Member(id uint64) *Member {
	if i := slices.IndexFunc(st.Members, func(m Member) bool { return m.ID == id }); i >= 0 {
		return &st.Members[i]
	}
	return nil
}

// Lag returns a member's lag. It is the zero value if this replica does not lead, or has no such member.
func (st *Status) Lag(id uint64) Lag {
	m := st.Member(id)
	if m == nil {
		return Lag{}
	}
	// Members is up to a tick older than Committed, in which a busy group commits many entries. The leader's own entry has
	// the same age as the member's.
	head := st.Committed
	if leader := st.Member(st.Leader); leader != nil {
		head = leader.Match
	}
	return Lag{
		Entries: m.lacks(head), Committed: m.lacks(min(head, st.Committed)), Trails: m.lacks(m.due) > 0,
		Known: m.Match > 0, Replicating: m.Active && !m.Snap,
	}
}

// CaughtUp reports whether a member has about all that its leader has.
func (st *Status) CaughtUp(id uint64) bool {
	lag := st.Lag(id)
	return lag.Replicating && lag.Known && lag.Committed <= caughtUp
}

// CanTakeOver reports whether a member's log is current enough to transfer leadership to it. A transfer blocks writes
// until the member has the whole log, and even the few entries that CaughtUp allows can take minutes on a narrow link.
func (st *Status) CanTakeOver(id uint64) bool { return st.CaughtUp(id) && !st.Lag(id).Trails }

// commitSamples remembers what was committed a moment ago. Under load some follower always lacks the newest entries,
// so only one that lacks older entries is trailing.
type commitSamples struct {
	older, newer uint64 // older was the commit index at least trailTicks ago
	tick         uint64 // of newer
}

func (s *commitSamples) observe(tick, commit uint64) {
	if tick-s.tick >= trailTicks {
		s.older, s.newer, s.tick = s.newer, commit, tick
	}
}

// Pace measures replication lag in time. A count of entries cannot tell whether a follower is current: a few large entries
// take minutes on a narrow link, and some follower always trails under load. It is safe for concurrent use.
type Pace struct {
	mu    sync.Mutex
	index uint64
	since time.Time // when index was the commit index
}

// Kept reports whether a majority of the members has reached a commit index that was sampled within the last paceMax.
// It does not block, so the caller must poll.
func (p *Pace) Kept(st *Status, members []uint64, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.since) > paceMax {
		p.index, p.since = st.Committed, now
	}
	have := 0
	for _, m := range st.Members {
		if slices.Contains(members, m.ID) && (m.ID == st.Leader || m.lacks(p.index) == 0) {
			have++
		}
	}
	return have > len(members)/2
}
