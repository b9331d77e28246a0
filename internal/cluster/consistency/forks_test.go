package consistency

import "testing"

func TestForkOf(t *testing.T) {
	log := &history{First: 11, Sums: []uint64{1, 2, 3}}
	for name, c := range map[string]struct {
		own, other *history
		want       uint64
	}{
		"equal where both have entries": {log, &history{First: 12, Sums: []uint64{2, 3}}, 0},
		"the first common one differs":  {log, &history{First: 12, Sums: []uint64{9, 3}}, 12},
		"the last one differs":          {log, &history{First: 10, Sums: []uint64{9, 1, 2, 9}}, 13},
		"compacted":                     {log, &history{First: 20}, 0},
		"compacted, found before":       {&history{First: 20, Differs: map[uint64]uint64{2: 5}}, log, 5},
		"only the other one tells":      {nil, &history{Differs: map[uint64]uint64{1: 5}}, 5},
		"a third one differs":           {log, &history{Differs: map[uint64]uint64{3: 5}}, 0},
	} {
		all := map[uint64]*history{2: c.other}
		if c.own != nil {
			all[1] = c.own
		}
		if p := forkOf(1, all); p.index != c.want {
			t.Errorf("%s: differs at %d, want %d", name, p.index, c.want)
		}
	}
}
