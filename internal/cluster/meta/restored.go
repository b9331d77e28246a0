package meta

import (
	"cmp"
	"slices"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
)

// A restored disk may hold a Raft configuration from before a change of the stream's replicas, or no replica at all.
// The functions in this file decide from the current assignment what such a replica may do.

// Opened records that the only replicas of these streams have a durable log. It requires FormatIdentity.
type Opened struct {
	Streams []StreamRef `json:"streams"`
}

// StreamRef names one incarnation of a stream.
type StreamRef struct {
	Account string `json:"account"`
	Name    string `json:"name"`
	Group   uint64 `json:"group"`
}

func (m *Machine) opened(tx storage.Tx, c *Opened) *Result {
	for _, ref := range c.Streams {
		if old := m.mu.streams[Key{ref.Account, ref.Name}]; old != nil && old.Group == ref.Group && !old.Opened {
			s := *old
			s.Opened = true
			m.put(tx, &s)
		}
	}
	return &Result{}
}

// Sole returns the Raft id of the only replica that can have the stream's data, or 0 if there may be several.
func (s *Stream) Sole() uint64 {
	// After a Reform, the plan only adds empty replicas, and cannot start before the remaining replica is the leader.
	// So the data is still in one place.
	if len(s.Replicas) != 1 || s.Plan != nil && (s.Reformed == 0 || s.Epoch != s.Reformed+1) {
		return 0
	}
	return s.Replicas[0].ID
}

// SoleExisted reports whether member is the stream's only voter and is known to have had a log. If the log is gone,
// the stream is lost, and must not start again empty.
func (s *Stream) SoleExisted(member uint64) bool {
	return len(s.Replicas) == 1 && s.Replicas[0].ID == member && (s.Opened || s.Sole() != 0 && s.Epoch > 0)
}

// Outdated reports whether a Raft configuration with these voters is older than the stream's assignment. That is the
// case if it has a voter that is no longer a member, or if it contains neither all current replicas nor all replicas of
// the pending change.
func (s *Stream) Outdated(voters []uint64) bool {
	contains := func(set []uint64) bool { return common(set, voters) == len(set) }
	return slices.ContainsFunc(voters, s.left) || !contains(ids(s.Replicas)) && !contains(s.Target())
}

func (s *Stream) left(id uint64) bool { return !slices.Contains(ids(s.Members()), id) }

// Deadlock detects that restored disks prevent the stream from ever electing a leader. It returns the member from which
// the stream must be reformed, or 0. It needs a report from every member, so that the most recent log is among them.
//
// A restored member with an outdated configuration neither votes nor sends pre-votes. Another restored member that
// lists it as a voter cannot vote either, because it first needs a pre-vote from every voter. If the remaining members
// have no quorum, no log can change, so the reports stay valid until the Reform command is applied.
//
// The stream is also deadlocked if the restores have emptied every member that had a log. The source is then empty too,
// and reports the stream as lost.
func (s *Stream) Deadlock(reports []replica.Remains) (source uint64) {
	reports = slices.DeleteFunc(slices.Clone(reports), func(r replica.Remains) bool { return s.left(r.Member) })
	var outdated, voting []uint64
	for _, r := range reports {
		if r.Lost || r.Waits != "" && !r.DiskRestored {
			return 0 // Its log cannot be compared.
		}
		if r.DiskRestored && s.Outdated(slices.Concat(r.Voters, r.Outgoing)) {
			outdated = append(outdated, r.Member)
		}
	}
	for _, r := range reports {
		if !r.DiskRestored || common(outdated, slices.Concat(r.Voters, r.Outgoing, []uint64{r.Member})) == 0 {
			voting = append(voting, r.Member)
		}
	}
	electable := func(r replica.Remains) bool {
		return slices.Contains(voting, r.Member) && slices.Contains(r.Voters, r.Member) &&
			majority(r.Voters, voting) && (len(r.Outgoing) == 0 || majority(r.Outgoing, voting))
	}
	emptied := slices.ContainsFunc(reports, func(r replica.Remains) bool { return r.Emptied }) &&
		!slices.ContainsFunc(reports, func(r replica.Remains) bool { return !r.Emptied && r.LastIndex > 0 })
	stuck := emptied || len(outdated) > 0 && !slices.ContainsFunc(reports, electable)
	if !stuck || len(reports) != len(s.Members()) {
		return 0
	}
	return slices.MaxFunc(reports, func(a, b replica.Remains) int {
		return cmp.Or(cmp.Compare(a.LastTerm, b.LastTerm), cmp.Compare(a.LastIndex, b.LastIndex), cmp.Compare(b.Member, a.Member))
	}).Member
}
