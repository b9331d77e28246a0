package replica

import (
	"testing"
	"time"
)

func TestLag(t *testing.T) {
	for name, c := range map[string]struct {
		member              Member
		want                Lag
		caughtUp, takesOver bool
	}{
		"ahead of the leader's disk": {Member{Match: 1200, Active: true, due: 900}, Lag{Known: true, Replicating: true}, true, true},
		"at the limit":               {Member{Match: 744, Active: true, due: 744}, Lag{356, 256, false, true, true}, true, true},
		"beyond it":                  {Member{Match: 743, Active: true}, Lag{357, 257, false, true, true}, false, false},
		"few old entries":            {Member{Match: 998, Active: true, due: 999}, Lag{102, 2, true, true, true}, true, false},
		"not heard by this leader":   {Member{Active: true, due: 900}, Lag{1100, 1000, true, false, true}, false, false},
		"silent":                     {Member{Match: 1100}, Lag{Known: true}, false, false},
		"receiving a snapshot":       {Member{Match: 1100, Active: true, Snap: true}, Lag{Known: true}, false, false},
	} {
		c.member.ID = 2
		st := Status{Leader: 1, Committed: 1000, Members: []Member{{ID: 1, Match: 1100}, c.member}}
		if got := st.Lag(2); got != c.want || st.CaughtUp(2) != c.caughtUp || st.CanTakeOver(2) != c.takesOver {
			t.Errorf("%s: %+v, caught up %t, can take over %t", name, got, st.CaughtUp(2), st.CanTakeOver(2))
		}
	}
}

func TestPaceAllowsLagInEntriesButNotInTime(t *testing.T) {
	var p Pace
	st, began := Status{Leader: 1, Committed: 100, Members: []Member{{ID: 1}, {ID: 2, Match: 99}, {ID: 3}}}, time.Unix(1e9, 0)
	kept := func(after time.Duration) bool { return p.Kept(&st, []uint64{1, 2, 3}, began.Add(after)) }
	if kept(0) {
		t.Error("no follower has the sampled index")
	}
	st.Committed, st.Members[1].Match = 5000, 100
	if !kept(paceMax) || kept(paceMax+1) {
		t.Error("the sample must count for exactly paceMax")
	}
}
