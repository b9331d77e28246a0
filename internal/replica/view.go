package replica

import (
	"github.com/cleatkv/cleat/internal/wal"
)

// View is the membership that a member is acting on. A joining member that has received nothing has a view at index 0.
type View struct {
	// Index and Term identify a committed entry: the last one that the member applied. For a member that has a log but
	// no state machine, they identify the entry just before the start of its log.
	Index uint64 `json:"index,omitempty"`
	Term  uint64 `json:"term,omitempty"`

	Voters   []uint64 `json:"voters,omitempty"`
	Outgoing []uint64 `json:"outgoing,omitempty"` // outgoing voters of a joint configuration
	Leader   uint64   `json:"leader,omitempty"`   // the member itself, or a leader it is in contact with
}

// HasState reports whether the member has a state machine and knows the group's voters. It cannot lead otherwise.
func (v View) HasState() bool { return len(v.Voters) > 0 }

// ExchangeView processes another member's view of the membership and returns the view of r. ok is false if r has
// stopped or has unapplied committed entries. The exchange also spreads the commit index while there is no leader, so
// that all members apply the same membership changes. Only the shard's goroutine may call it.
func (s *Shard) ExchangeView(r *Replica, from uint64, other View) (v View, ok bool) {
	if s.replicas[r.cfg.Group] != r || r.failed != nil || r.installing {
		return v, false
	}
	if r.lead == r.cfg.ID || !r.Status().CutOff {
		v.Leader = r.lead
	}
	if r.cfg.LogOnly {
		st, ok := r.cfg.Log.State(r.cfg.Group)
		v.Index, v.Term = st.Snapshot.Index, st.Snapshot.Term
		return v, ok
	}
	// There is no leader and the other member is ahead, so take the commit index from it. Make Raft forget the old
	// leader first: a learner has no election timeout, so it would never do so by itself.
	if v.Leader == 0 && from != r.cfg.ID && other.Index > r.applied && r.raft.ForgetLeader() == nil {
		r.learnCommitted(from, wal.Position{Index: other.Index, Term: other.Term})
		s.mark(r)
	}
	v.Index, v.Term, v.Voters, v.Outgoing = r.applied, r.appliedTerm, r.conf.GetVoters(), r.conf.GetVotersOutgoing()
	return v, v.Leader == r.cfg.ID || r.raft.BasicStatus().GetCommit() <= r.applied
}
