package meta

import (
	"slices"

	"github.com/cleatkv/cleat/internal/replica"
)

// Outlook says whether an in-memory stream's group can regain a quorum.
//
// If it cannot, the stream is reset to empty (see Refound). Invariant: a reset happens only if the surviving members
// have no quorum in any Raft configuration that may be in force.
type Outlook uint8

// The outlooks, from the best to the worst.
const (
	// Viable: it has a leader, or may get one.
	Viable Outlook = iota
	// Stalled means that the newest Raft configuration known to any member has lost its quorum. The group may still
	// recover, because messages that the lost members sent before they failed could commit another configuration.
	Stalled
	// Dead means that the remaining members have no quorum in any Raft configuration that the group may have reached.
	Dead
)

// Census is what is known of the members of a group.
type Census struct {
	// Views holds each member's report of its Raft state, by Raft id. The caller must request the reports after reading
	// the stream's record from the meta group, so that they are newer than any replica loss that the record lists. A
	// member that has not answered counts as intact.
	Views map[uint64]replica.View
	// Departed lists the Raft ids of members whose server has both been removed from the cluster and disconnected.
	Departed []uint64
}

// Latest returns the report of the member with the highest log index. On a tie, it prefers a member that has not lost
// its state.
func (c *Census) Latest() (latest replica.View) {
	for _, v := range c.Views { // order: views with a state at one position have one membership
		if v.Index > latest.Index || v.Index == latest.Index && v.HasState() {
			latest = v
		}
	}
	return latest
}

// Outlook evaluates the stream's group.
func (s *Stream) Outlook(c *Census) Outlook {
	var holders []uint64 // members that may have a log; only those can have become voters
	complete := true     // no member can know of a later membership than Latest
	latest := c.Latest()
	for _, r := range s.Members() {
		v, answered := c.Views[r.ID]
		switch {
		case s.gone(r.ID) || slices.Contains(c.Departed, r.ID):
		case !s.gone(v.Leader):
			return Viable
		case !answered, v.Index > 0 && !v.HasState() && latest.HasState(): // A log-only member may still receive a snapshot and apply its log.
			holders, complete = append(holders, r.ID), false
		case v.Index > 0:
			holders = append(holders, r.ID)
		}
	}
	// If the member with the highest log index has lost its state, latest.Voters is empty and the first case below is
	// false. That is correct: every other member lacks an entry that this one had committed, so none can lead.
	switch {
	case majority(latest.Voters, holders) && (len(latest.Outgoing) == 0 || majority(latest.Outgoing, holders)):
		return Viable
	case !s.mayHaveQuorum(latest, slices.Concat(holders, c.Departed)):
		return Dead
	case complete || !s.mayHaveQuorum(latest, holders):
		return Stalled
	}
	return Viable
}

// mayHaveQuorum reports whether the members that may still have a log (holders) form a quorum in any Raft configuration
// that the group may have reached. latest is the newest configuration that a member has reported. For a joint
// configuration, only the incoming voters are checked, because every quorum needs a majority of them.
func (s *Stream) mayHaveQuorum(latest replica.View, holders []uint64) bool {
	before := ids(s.Replicas)
	if s.Plan == nil {
		return majority(before, holders)
	}
	first := s.Plan.firstAdded()
	added := func(id uint64) bool { return first != 0 && id >= first }
	if passed := len(latest.Outgoing) == 0 && slices.ContainsFunc(latest.Voters, added); !passed && majority(before, holders) {
		return true
	}
	return slices.ContainsFunc(append([][]uint64{s.Target()}, s.Plan.Earlier...), func(voters []uint64) bool {
		// Exactly half of the new voters can still form a quorum together with one other surviving member. That member
		// may be a leader that is being removed, because it stays a voter until it has transferred leadership; see
		// replica.Status.Towards.
		n := common(voters, holders)
		return 2*n > len(voters) || 2*n == len(voters) && len(holders) > n
	})
}

// earlier computes Plan.Earlier when a new membership change, in s, supersedes the unfinished one in old. The result
// lists the target voter set of each superseded change. A set is omitted as redundant if it is as large as the new
// target and all its surviving members are in the new target.
func (s *Stream) earlier(old *Stream) [][]uint64 {
	target := s.Target()
	return slices.DeleteFunc(append(slices.Clone(old.Plan.Earlier), old.Target()), func(voters []uint64) bool {
		left := slices.DeleteFunc(slices.Clone(voters), s.gone)
		return len(voters) == len(target) && common(left, target) == len(left)
	})
}

// firstAdded returns the lowest Raft id added by this membership change or by the changes that it superseded, or 0 if
// they add none. Raft ids are issued in ascending order.
func (p *Plan) firstAdded() uint64 {
	if p.FirstAdded != 0 || len(p.Add) == 0 {
		return p.FirstAdded
	}
	return slices.Min(ids(p.Add))
}

// gone reports whether the replica with this Raft id has lost its data or is not a member of the stream's group.
func (s *Stream) gone(id uint64) bool {
	return slices.Contains(s.Lost, id) || !slices.Contains(ids(s.Members()), id)
}

func majority(voters, holders []uint64) bool { return 2*common(voters, holders) > len(voters) }

func common(a, b []uint64) (n int) {
	for _, id := range a {
		if slices.Contains(b, id) {
			n++
		}
	}
	return n
}

func ids(replicas []Replica) (all []uint64) {
	for _, r := range replicas {
		all = append(all, r.ID)
	}
	return all
}
