package consistency

import (
	"math/bits"
	"math/rand/v2"
	"testing"
)

// The entries that a position report checksums fit the limit, and finding them reads only a few times the limit.
func TestSuffixWithin(t *testing.T) {
	for seed := range uint64(500) {
		random := rand.New(rand.NewPCG(seed, 0))
		sizes := make([]int, 1+random.IntN(summedEntries))
		for i, largest := 0, 1<<random.IntN(21); i < len(sizes); i++ {
			sizes[i] = 1 + random.IntN(largest)
		}
		reads := 0
		fit := func(first uint64) (n int, _ error) {
			reads++
			for total := 0; int(first)+n < len(sizes); n++ {
				if total += sizes[int(first)+n]; total > summedBytes && n > 0 {
					break
				}
			}
			return n, nil
		}
		last := uint64(len(sizes) - 1)
		first, err := suffixWithin(0, last, fit)
		if err != nil || first > last || reads > bits.Len(summedEntries) {
			t.Fatalf("seed %d: suffix %d to %d after %d reads, error %v", seed, first, last, reads, err)
		}
		if n, _ := fit(first); uint64(n) != last-first+1 {
			t.Fatalf("seed %d: only %d of the entries %d to %d fit", seed, n, first, last)
		}
		if n, _ := fit(0); n == len(sizes) && first != 0 {
			t.Fatalf("seed %d: all entries fit, but the suffix starts at %d", seed, first)
		}
	}
}
