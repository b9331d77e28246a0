package consistency

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// The members' reports yield consistent verdicts, whichever reports each has received.
func TestFindDivergence(t *testing.T) {
	type s = Position
	m := func(pairs ...uint64) map[uint64]uint64 {
		all := map[uint64]uint64{}
		for i := 0; i < len(pairs); i += 2 {
			all[pairs[i]] = pairs[i+1]
		}
		return all
	}
	for _, c := range []struct {
		name    string
		members int
		said    []s
		want    map[uint64]string // by member; only those with a divergence
	}{
		{"all follow one", 3, []s{{Member: 1, Term: 5, Leader: 1}, {Member: 2, Term: 5, Leader: 1}, {Member: 3, Term: 5, Leader: 1}}, nil},
		{"a leader of the past", 3, []s{{Member: 1, Term: 4, Leader: 1}, {Member: 2, Term: 5, Leader: 2}, {Member: 3, Term: 5, Leader: 2}}, nil},
		{
			"two lead in one term, one of them alone", 3,
			[]s{{Member: 1, Term: 5, Leader: 1}, {Member: 2, Term: 5, Leader: 2}, {Member: 3, Term: 5, Leader: 2}},
			map[uint64]string{1: "[2] outvoted", 2: "[1] right"},
		},
		{
			"two lead in one term, the third was not heard", 3, []s{{Member: 1, Term: 5, Leader: 1}, {Member: 2, Term: 5, Leader: 2}},
			map[uint64]string{1: "[2]", 2: "[1]"},
		},
		{
			"two lead in one term, the third is in another one", 3,
			[]s{{Member: 1, Term: 5, Leader: 1}, {Member: 2, Term: 5, Leader: 2}, {Member: 3, Term: 4, Leader: 1}},
			map[uint64]string{1: "[2]", 2: "[1]"},
		},
		{
			"two of two lead in one term", 2, []s{{Member: 1, Term: 5, Leader: 1}, {Member: 2, Term: 5, Leader: 2}},
			map[uint64]string{1: "[2] undecidable", 2: "[1] undecidable"},
		},
		{
			"one against two", 3, []s{{Member: 1, Differs: m(2, 50, 3, 50)}, {Member: 2}, {Member: 3}},
			map[uint64]string{1: "[2 3] outvoted", 2: "[1] right", 3: "[1] right"},
		},
		{
			"one against two, as the others have found", 3, []s{{Member: 1}, {Member: 2, Differs: m(1, 50)}, {Member: 3, Differs: m(1, 60)}},
			map[uint64]string{1: "[2 3] outvoted", 2: "[1] right", 3: "[1] right"},
		},
		{
			// Two leaders in one term made 1 differ at index 50, and a new leader has continued since. 3 was not compared
			// in time, and matches 1 after that index. 2 is healthy and must not stop.
			"equal behind a difference", 3, []s{{Member: 1, Differs: m(2, 50)}, {Member: 2}, {Member: 3}},
			map[uint64]string{1: "[2]", 2: "[1]"},
		},
		{
			"the third was not heard", 3, []s{{Member: 1, Differs: m(2, 50)}, {Member: 2}},
			map[uint64]string{1: "[2]", 2: "[1]"},
		},
		{
			"each for itself", 3, []s{{Member: 1, Differs: m(2, 50)}, {Member: 2, Differs: m(3, 50)}, {Member: 3, Differs: m(1, 51)}},
			map[uint64]string{1: "[2 3] undecidable", 2: "[1 3] undecidable", 3: "[1 2] undecidable"},
		},
		{
			"one against one", 2, []s{{Member: 1, Differs: m(2, 50)}, {Member: 2}},
			map[uint64]string{1: "[2] undecidable", 2: "[1] undecidable"},
		},
		{
			"two against two", 4,
			[]s{{Member: 1, Differs: m(3, 50, 4, 50)}, {Member: 2, Differs: m(3, 50, 4, 50)}, {Member: 3}, {Member: 4}},
			map[uint64]string{1: "[3 4] undecidable", 2: "[3 4] undecidable", 3: "[1 2] undecidable", 4: "[1 2] undecidable"},
		},
		{
			"two against three", 5,
			[]s{{Member: 1, Differs: m(3, 50, 4, 50, 5, 50)}, {Member: 2, Differs: m(3, 50, 4, 50, 5, 50)}, {Member: 3}, {Member: 4}, {Member: 5}},
			map[uint64]string{1: "[3 4 5] outvoted", 2: "[3 4 5] outvoted", 3: "[1 2] right", 4: "[1 2] right", 5: "[1 2] right"},
		},
		{
			"one learns, and is of no weight", 6,
			[]s{{Member: 1, Differs: m(3, 50, 4, 50, 5, 50)}, {Member: 2, Differs: m(3, 50, 4, 50, 5, 50)}, {Member: 3}, {Member: 4}, {Member: 5}, {Member: 6, Learner: true}},
			map[uint64]string{1: "[3 4 5] outvoted", 2: "[3 4 5] outvoted", 3: "[1 2] right", 4: "[1 2] right", 5: "[1 2] right"},
		},
		{
			"of six nobody says that it learns", 6,
			[]s{{Member: 1, Differs: m(3, 50, 4, 50, 5, 50)}, {Member: 2}, {Member: 3}, {Member: 4}, {Member: 5}},
			map[uint64]string{1: "[3 4 5]", 3: "[1]", 4: "[1]", 5: "[1]"},
		},
	} {
		var members []uint64
		for id := range c.members {
			members = append(members, uint64(id+1))
		}
		all := make(map[uint64]*Position)
		for i := range c.said {
			all[c.said[i].Member] = &c.said[i]
		}
		for _, self := range members {
			p := findDivergence(self, members, all)
			got := ""
			if len(p.from) > 0 {
				got = fmt.Sprint(p.from)
			}
			if p.right {
				got += " right"
			}
			if p.outvoted {
				got += " outvoted"
			}
			if p.undecidable {
				got += " undecidable"
			}
			if got != c.want[self] {
				t.Errorf("%s: member %d finds %q, want %q", c.name, self, got, c.want[self])
			}
			if !slices.IsSorted(p.from) {
				t.Errorf("%s: not sorted", c.name)
			}
		}
	}
}

// If a majority shares one history, none of its members stops, whichever differences were found and reported. A member
// known to differ from that entire majority does stop.
func TestHealthyMajorityNeverStops(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	stopped := 0
	for range 20000 {
		n := 1 + random.IntN(5)
		histories := make([]int, n) // by member; 0 is that of the majority
		for _, i := range random.Perm(n)[n/2+1:] {
			histories[i] = random.IntN(3)
		}
		var members []uint64
		all := make(map[uint64]*Position)
		for i := range n {
			members = append(members, uint64(i+1))
			if random.IntN(4) > 0 {
				all[uint64(i+1)] = &Position{Member: uint64(i + 1), Differs: make(map[uint64]uint64)}
			}
		}
		found := random.IntN(101)
		for _, a := range members {
			said := all[a]
			for b := range n {
				if said != nil && histories[a-1] != histories[b] && random.IntN(100) < found {
					said.Differs[uint64(b+1)] = 1 + uint64(random.IntN(9))
				}
			}
		}
		for _, self := range members {
			p := findDivergence(self, members, all)
			if histories[self-1] == 0 && (p.outvoted || p.undecidable) {
				t.Fatalf("member %d stops: %+v, histories %v", self, p, histories)
			}
			if p.outvoted {
				stopped++
			}
			differs := 0
			for i, id := range members {
				if histories[i] == 0 && differAt(all[self], all[id]) != 0 {
					differs++
				}
			}
			if differs > n/2 && !p.outvoted {
				t.Fatalf("member %d goes on: %+v, histories %v", self, p, histories)
			}
		}
	}
	if stopped == 0 {
		t.Error("nobody ever stopped")
	}
}
