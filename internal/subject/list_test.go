package subject

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestListAgreesWithPairwiseComparison(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for round := range 60 {
		tokens := []string{"*", "a", "b", "c", "d", "e", "f", "", ">"}[:3+round%7] // The last two make invalid patterns.
		var l List
		var all []string
		for range 200 {
			p := tokens[r.IntN(len(tokens))]
			for range round%4 + r.IntN(3) {
				p += "." + tokens[r.IntN(len(tokens))]
			}
			if r.IntN(8) == 0 {
				p += ".>"
			}
			want := [...]int{
				overlaps:    slices.IndexFunc(all, func(q string) bool { return Overlap(p, q) }),
				contains:    slices.IndexFunc(all, func(q string) bool { return Subset(p, q) }),
				containedIn: slices.IndexFunc(all, func(q string) bool { return Subset(q, p) }),
			}
			for rel, first := range want {
				if got := l.search(p, relation(rel)); got != first {
					t.Fatalf("relation %d of %q in %q: %d, want %d", rel, p, all, got, first)
				}
			}
			if l.FirstOverlap(p) != want[overlaps] || l.Nests(p) != (want[contains] >= 0 || want[containedIn] >= 0) {
				t.Fatalf("%q in %q: overlap %d, nests %v, want %v", p, all, l.FirstOverlap(p), l.Nests(p), want)
			}
			l.Add(p)
			all = append(all, p)
		}
	}
}

func TestListDoesNotCompareEveryPair(t *testing.T) {
	const n = 4000
	for _, c := range []struct {
		formats  [2]string
		stepsMax int
	}{
		{[2]string{"s.a%d", "s.b%d"}, 20 * n},
		{[2]string{"s.*.%d", "s.%d.*.x"}, n * n / 4},
		{[2]string{"s.%d.*.x", "s.*.%d"}, n * n / 4},
		{[2]string{"s.%d.*", "s.*.%d"}, n * n / 4}, // Every pair overlaps, but none nests.
	} {
		var l List
		for _, format := range c.formats {
			for i := range n {
				p := fmt.Sprintf(format, i)
				if l.Nests(p) {
					t.Fatalf("%s nests", p)
				}
				l.Add(p)
			}
		}
		if l.steps > c.stepsMax {
			t.Errorf("%v: %d steps, want at most %d", c.formats, l.steps, c.stepsMax)
		}
	}
}
