package consistency

import (
	"slices"
	"testing"
)

func TestMinority(t *testing.T) {
	for _, c := range []struct {
		sums   []string // of members 1, 2, ...; "" if not reported
		voters int
		lost   []uint64
		tie    bool
	}{
		{[]string{"a", "a", "a"}, 3, nil, false},
		{[]string{"a", "b", "a"}, 3, []uint64{2}, false},
		{[]string{"a", "b"}, 3, nil, false}, // The third decides.
		{[]string{"a", "", "a"}, 3, nil, false},
		{[]string{"a", "b", "c"}, 3, nil, true},
		{[]string{"a", "b"}, 2, nil, true},
		{[]string{"a", "a", "b", "b"}, 4, nil, true},
		{[]string{"a", "a", "b", "", "a"}, 5, []uint64{3}, false},
		{[]string{"a", "a", "b", "b", ""}, 5, nil, false},
		{[]string{"a", "b", "c", "a", "a"}, 5, []uint64{2, 3}, false},
		{[]string{"a", "a", "b", "b", "c"}, 5, nil, true},
		{[]string{"a", "a", "", "b"}, 3, []uint64{4}, false}, // A learner does not count toward the majority.
		{[]string{"a", "b", "", "b"}, 3, nil, false},
		{[]string{"a", "b", "c", "b"}, 3, nil, true},
		{[]string{"a", "a", "a", "a"}, 3, nil, false},
		{nil, 3, nil, false},
	} {
		var voters []uint64
		for id := range c.voters {
			voters = append(voters, uint64(id+1))
		}
		sums := make(map[uint64]string)
		for i, sum := range c.sums {
			if sum != "" {
				sums[uint64(i+1)] = sum
			}
		}
		if lost, tie := minority(sums, voters); !slices.Equal(lost, c.lost) || tie != c.tie {
			t.Errorf("%q of %d: lost %v, tie %v; want %v, %v", c.sums, c.voters, lost, tie, c.lost, c.tie)
		}
	}
}
