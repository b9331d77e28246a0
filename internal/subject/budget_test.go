package subject

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestDisjointFindsTheFirstOverlap(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		var d Disjoint
		var list []string
		for range 8 {
			p := []string{"a", "b", "c", "*", ">"}[r.IntN(5)]
			for range r.IntN(3) {
				p = []string{"a", "b", "c", "*"}[r.IntN(4)] + "." + p
			}
			if got, want := d.Add(p), slices.IndexFunc(list, func(q string) bool { return Overlap(p, q) }); got != want {
				t.Fatalf("%s after %v: %d, want %d", p, list, got, want)
			}
			list = append(list, p)
		}
	}
}
