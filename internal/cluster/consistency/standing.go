package consistency

import (
	"cmp"
	"math/bits"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// Standing is what a member reports to the others: whom it follows, and what its last applied log entry is. What is applied is
// committed, and no two members ever commit different entries at one place, or follow different leaders in one term. If
// they have, the group has parted: each part goes on and acknowledges what the other one does not know. Digests of states
// (see digests.go) do not find that, for each leader compares only those who follow it.
//
// Whatever a standing says stays true for ever, so it does not matter when it arrives, or whether all are of one moment.
type Standing struct {
	Group  uint64 `json:"group"`
	Member uint64 `json:"member"`
	Epoch  uint64 `json:"epoch,omitempty"` // in which the current log began, see Member.Epoch; what was before does not count any more

	Learner bool   `json:"learner,omitempty"` // it does not vote
	Term    uint64 `json:"term"`
	Leader  uint64 `json:"leader"` // in that term, 0 if it knows none

	Index uint64 `json:"index"`           // of the last log entry that it has applied
	At    uint64 `json:"at"`              // that entry's term
	First uint64 `json:"first,omitempty"` // of some log entries up to that one, and
	Sum   uint64 `json:"sum,omitempty"`   // a sum of them; 0 if the log begins behind them

	// Differs says, by member, at which log entry its history was found to be another one.
	Differs map[uint64]uint64 `json:"differs,omitempty"`
}

// parting is what a member finds when it puts the standings together.
type parting struct {
	from  []uint64 // members that have parted from this one, sorted; none if all is well
	index uint64   // where their histories were found different; 0 if they lead in one term, and may differ soon
	term  uint64   // in which they lead

	verdict
}

// add notes a member whose history differs at a log entry, unless that is 0.
func (p *parting) add(member, index uint64) {
	if index != 0 {
		p.from = append(p.from, member)
		p.index = min(cmp.Or(p.index, index), index)
	}
}

// verdict is what differences between members mean for one of them. Without any of these it is not known yet who is right.
//
// Only differences count, for only they are certain. That two logs have the same entry somewhere says little about what is
// before: where two leaders had one term, Raft goes on behind the entries that differ as if they did not. So members that were not
// found different may be of one mind, and a member gives up only when there is no majority left that it could belong to.
// As long as a majority has one history none of its members can ever come to that, whichever standings have arrived.
type verdict struct {
	right       bool // every majority that there can be agrees with this member
	outvoted    bool // none of them does: this one must stop
	undecidable bool // there can be none: all must stop
}

// findParting puts together what the members of a group say. self is one of them.
func findParting(self uint64, members []uint64, all map[uint64]*Standing) (p parting) {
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
		p.term, p.verdict = own.Term, judge(self, voters, func(a, b uint64) bool { return followOthers(all[a], all[b]) })
		return p
	}
	for _, id := range members {
		p.add(id, differAt(own, all[id]))
	}
	if len(p.from) > 0 {
		p.verdict = judge(self, voters, func(a, b uint64) bool { return differAt(all[a], all[b]) != 0 })
	}
	return p
}

// votersAmong are the members whose majority counts. Up to meta.VotersMax all vote; of more, which only the meta group has,
// it has to be known who does, else there are none.
func votersAmong(members []uint64, all map[uint64]*Standing) []uint64 {
	if len(members) <= meta.VotersMax {
		return members
	}
	voters := slices.DeleteFunc(slices.Clone(members), func(id uint64) bool { return all[id] != nil && all[id].Learner })
	if len(voters) != meta.VotersMax {
		return nil
	}
	return voters
}

// judge looks at each majority that there can be: without two members that are apart.
func judge(self uint64, voters []uint64, apart func(a, b uint64) bool) (v verdict) {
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
		isApart := func(a uint64) bool {
			return slices.ContainsFunc(majority, func(b uint64) bool { return apart(a, b) })
		}
		switch {
		case slices.ContainsFunc(majority, isApart):
		case isApart(self):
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

// followOthers reports whether two members have different leaders in one term.
func followOthers(a, b *Standing) bool {
	return a != nil && b != nil && a.Term == b.Term && a.Leader != 0 && b.Leader != 0 && a.Leader != b.Leader
}

// differAt is the log entry at which the histories of two members were found different, or 0.
func differAt(a, b *Standing) uint64 {
	if a == nil || b == nil || a.Member == b.Member {
		return 0
	}
	return cmp.Or(a.Differs[b.Member], b.Differs[a.Member])
}
