package meta

import (
	"slices"

	"github.com/cleatkv/cleat/internal/replica"
)

// Outlook says whether an in-memory stream's group can regain a quorum.
//
// Invariant: a group is reset only if no membership that may be in force has a quorum among the surviving members.
type Outlook uint8

// The outlooks, from the best to the worst.
const (
	// Viable: it has a leader, or may get one.
	Viable Outlook = iota
	// Stalled means that the newest membership that any member has applied has no quorum left. This is not final until
	// the lost members' in-flight messages have arrived, because those could commit another membership.
	Stalled
	// Dead means that no membership that the group may have reached has a quorum left.
	Dead
)

// Census is what is known of the members of a group.
type Census struct {
	// Views holds each member's report of its Raft state, by Raft id. The reports must be requested after the stream's
	// assignment was read, so that they are newer than every loss that it records. A member that has not answered
	// counts as intact.
	Views map[uint64]replica.View
	// Departed are the members on servers that were removed, and are not connected any more.
	Departed []uint64
}

// Latest returns the most advanced view, preferring a member that has the state.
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
	// If even the most advanced member has no state, latest lists no voters. No member can lead then, because each
	// lacks a committed entry.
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

// mayHaveQuorum reports whether holders, the members that may have a log, form a quorum of any membership that the
// group may have reached since latest. A joint membership needs a majority of its incoming voters, so it is enough to
// check those.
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
		// A leader that is being removed may remain a voter until it has transferred leadership; see
		// replica.Status.Towards.
		n := common(voters, holders)
		return 2*n > len(voters) || 2*n == len(voters) && len(holders) > n
	})
}

// earlier returns the voter sets that superseded membership changes aimed for (Plan.Earlier), when the plan of s
// replaces the plan of old. To keep the list from growing, it omits a set that can have a majority only if the new
// target has one too.
func (s *Stream) earlier(old *Stream) [][]uint64 {
	target := s.Target()
	return slices.DeleteFunc(append(slices.Clone(old.Plan.Earlier), old.Target()), func(voters []uint64) bool {
		left := slices.DeleteFunc(slices.Clone(voters), s.gone)
		return len(voters) == len(target) && common(left, target) == len(left)
	})
}

// firstAdded is the lowest Raft id that this plan or one that it has replaced adds, or 0. Ids are issued in ascending order.
func (p *Plan) firstAdded() uint64 {
	if p.FirstAdded != 0 || len(p.Add) == 0 {
		return p.FirstAdded
	}
	return slices.Min(ids(p.Add))
}

// gone reports whether a Raft id belongs to a lost member or to no member.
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
