package api

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// In a random tree of histories, Shared is the length of the common prefix of their writes.
func TestSharedHistory(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		all, writes := []*History{FirstHistory(time.Unix(1, 0))}, [][]int{{0, 0, 0}}
		for i := 1; i <= ancestorsMax; i++ {
			parent := random.IntN(i)
			h := &History{ID: fmt.Sprint(i), Cause: CauseRestore, Branch: random.Uint64N(uint64(len(writes[parent]) + 1))}
			h.DescendFrom(all[parent])
			all, writes = append(all, h), append(writes, slices.Concat(writes[parent][:h.Branch], []int{i, i, i}))
		}
		for i, a := range all {
			for j, b := range all {
				want := 0
				for want < min(len(writes[i]), len(writes[j])) && writes[i][want] == writes[j][want] {
					want++
				}
				if got, exact := a.Shared(b); i != j && (got != uint64(want) || !exact || a.Continues(b.ID, got+1)) || !a.Valid() {
					t.Fatalf("seed %d: %v and %v share %d revisions, want %d", seed, writes[i], writes[j], got, want)
				}
			}
		}
	}
}

func TestHistoryContinues(t *testing.T) {
	for _, c := range []struct {
		child                History
		seen                 uint64
		continues, abandoned bool
	}{
		{History{Branch: 5, Skipped: 10}, 5, true, false},
		{History{Branch: 5, Skipped: 10}, 6, false, true},
		{History{Branch: 5, Skipped: 10}, 15, false, false},
		{History{Branch: 5, Inexact: true}, 4, false, false},
		{History{Branch: 5, Skipped: 10, Cause: CausePromote}, 16, true, false},
	} {
		c.child.DescendFrom(&History{ID: "parent"})
		if c.child.Continues("parent", c.seen) != c.continues || c.child.Abandoned(c.seen) != c.abandoned || c.child.Continues("other", c.seen) {
			t.Errorf("wrong verdict: %+v", c)
		}
	}
	if (&History{ID: "a\nid: 1"}).Valid() {
		t.Error("an id may break out of an event stream's line")
	}
}

func TestIssuedLeavesOutSkippedRevisions(t *testing.T) {
	h := History{Branch: 20, Skipped: 10, Ancestors: []History{{Branch: 5, Skipped: 10}, {Branch: 4, Skipped: 30}}}
	got := h.Issued(RevisionRange{From: 1, To: 17}, RevisionRange{From: 21, To: 30}, RevisionRange{From: 30, To: 33})
	if want := []RevisionRange{{1, 4}, {16, 17}, {31, 33}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
