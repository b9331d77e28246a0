package consistency

import (
	"cmp"
	"math/bits"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// Position is a member's report of its leader and its last applied log entry. Applied entries are committed, and Raft
// never lets two members commit different entries at one index or follow different leaders in one term. If they have, the
// group has split, and each part acknowledges writes that the other lacks. State digests (see digests.go) cannot detect
// this, because each leader compares only its own followers.
//
// A report stays true forever, so reports may arrive late and need not describe the same moment.
type Position struct {
	Group  uint64 `json:"group"`
	Member uint64 `json:"member"`
	Epoch  uint64 `json:"epoch,omitempty"` // identifies the log; see Member.Epoch

	Learner bool   `json:"learner,omitempty"` // it does not vote
	Term    uint64 `json:"term"`
	Leader  uint64 `json:"leader"` // in that term; 0 if unknown

	Index uint64 `json:"index"`           // index of the last applied log entry
	At    uint64 `json:"at"`              // that entry's term
	First uint64 `json:"first,omitempty"` // index of the first entry that Sum covers
	Sum   uint64 `json:"sum,omitempty"`   // checksum of the entries from First to Index; 0 if they were compacted

	// Differs maps a member to the log index at which its history was found to differ.
	Differs map[uint64]uint64 `json:"differs,omitempty"`
}

// divergence is a member's conclusion from the position reports of its group.
type divergence struct {
	from  []uint64 // members that diverged from this one, sorted; empty if there are none
	index uint64   // where the histories differ; 0 if the members lead in the same term and may differ soon
	term  uint64   // the term with multiple leaders

	verdict
}

// add records a member whose history differs at index. It ignores index 0.
func (p *divergence) add(member, index uint64) {
	if index != 0 {
		p.from = append(p.from, member)
		p.index = min(cmp.Or(p.index, index), index)
	}
}

// verdict is the consequence of a divergence for one member. If no field is set, the verdict is undecided.
//
// Only differences between logs count as evidence. A matching entry does not prove that earlier entries match: if two
// leaders shared a term, Raft appends after the differing entries without noticing them. Members that are not known to
// differ are assumed to agree, and a member stops only when no possible majority includes it. So if a majority shares
// one history, none of its members stops, regardless of which reports have arrived.
type verdict struct {
	right       bool // every possible majority agrees with this member
	outvoted    bool // no possible majority agrees with it, so it must stop
	undecidable bool // no majority is possible, so all must stop
}

// findDivergence evaluates the reports of a group's members from the perspective of self.
func findDivergence(self uint64, members []uint64, all map[uint64]*Position) (p divergence) {
	own, voters := all[self], votersAmong(members, all)
	if own == nil {
		return p
	}
	if own.Leader == self {
		for _, id := range members {
			if s := all[id]; id != self && s != nil && s.Leader == id && s.Term == own.Term {
				p.from = append(p.from, id)
			}
		}
	}
	if len(p.from) > 0 {
		p.term, p.verdict = own.Term, decide(self, voters, func(a, b uint64) bool { return leadersConflict(all[a], all[b]) })
		return p
	}
	for _, id := range members {
		p.add(id, differAt(own, all[id]))
	}
	if len(p.from) > 0 {
		p.verdict = decide(self, voters, func(a, b uint64) bool { return differAt(all[a], all[b]) != 0 })
	}
	return p
}

// votersAmong returns the members that count toward a majority. In a group of up to meta.VotersMax members, all of them
// vote. Only the meta group can be larger. For it, the result is nil until the members' reports show which of them
// vote.
func votersAmong(members []uint64, all map[uint64]*Position) []uint64 {
	if len(members) <= meta.VotersMax {
		return members
	}
	voters := slices.DeleteFunc(slices.Clone(members), func(id uint64) bool { return all[id] != nil && all[id].Learner })
	if len(voters) != meta.VotersMax {
		return nil
	}
	return voters
}

// decide examines every possible majority, that is, every quorum in which no two members differ.
func decide(self uint64, voters []uint64, differ func(a, b uint64) bool) (v verdict) {
	with, without := 0, 0
	for set := range 1 << len(voters) {
		if bits.OnesCount(uint(set)) != len(voters)/2+1 {
			continue
		}
		var majority []uint64
		for i, id := range voters {
			if set>>i&1 == 1 {
				majority = append(majority, id)
			}
		}
		conflicts := func(a uint64) bool {
			return slices.ContainsFunc(majority, func(b uint64) bool { return differ(a, b) })
		}
		switch {
		case slices.ContainsFunc(majority, conflicts):
		case conflicts(self):
			without++
		default:
			with++
		}
	}
	if len(voters) == 0 {
		return v
	}
	return verdict{right: with > 0 && without == 0, outvoted: with == 0 && without > 0, undecidable: with+without == 0}
}

// leadersConflict reports whether two members have different leaders in the same term.
func leadersConflict(a, b *Position) bool {
	return a != nil && b != nil && a.Term == b.Term && a.Leader != 0 && b.Leader != 0 && a.Leader != b.Leader
}

// differAt returns the log index at which two members' histories were found to differ, or 0.
func differAt(a, b *Position) uint64 {
	if a == nil || b == nil || a.Member == b.Member {
		return 0
	}
	return cmp.Or(a.Differs[b.Member], b.Differs[a.Member])
}
