package replica

import "slices"

// trailTicks is the interval at which the commit index is sampled. Two intervals are less than the election timeout,
// after which Raft abandons a leadership transfer.
const trailTicks = electionTicks / 3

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

// CanTakeOver reports whether a member's log is current enough to transfer leadership to it. A transfer blocks writes
// until the member has the whole log, and even the few entries that CaughtUp allows can take minutes on a narrow link.
func (st *Status) CanTakeOver(id uint64) bool {
	return st.CaughtUp(id) && !slices.ContainsFunc(st.Members, func(m Member) bool { return m.ID == id && m.Trails })
}
