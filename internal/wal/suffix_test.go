package wal

import (
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestSuffixStaysWithinItsLimits(t *testing.T) {
	const maxBytes, diskBytes = 16 << 10, 2 << 10
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		l := testLog(t, vfs.NewMem(), func(o *Options) { o.CacheBytes = 1 << random.IntN(16) })
		sizes, largest, perBatch := []int{0}, 16<<random.IntN(9), 1+seed%2*3
		for range 1 + random.IntN(20) {
			next := uint64(len(sizes))
			batch := entries(1, next, next+1+random.Uint64N(perBatch), 1, 16+random.IntN(largest))
			for _, e := range batch {
				sizes = append(sizes, len(e.Data))
			}
			put(t, l, Update{Group: 1, Entries: batch})
		}
		cached := len(sizes) - len(l.group(1).tail)
		fits := func(first, last uint64) bool {
			all, disk := 0, 0
			for i := int(first); i <= int(last); i++ {
				all += sizes[i]
				if i < cached {
					disk += sizes[i]
				}
			}
			return all <= maxBytes && disk <= diskBytes
		}
		for last := uint64(1); last < uint64(len(sizes)); last++ {
			lo := 1 + random.Uint64N(last)
			switch first := l.Suffix(1, lo, last, maxBytes, diskBytes); {
			case first < lo || first > last || first < last && !fits(first, last):
				t.Fatalf("seed %d: the suffix of %d to %d starts at %d; sizes %v, cached from %d", seed, lo, last, first, sizes, cached)
			case perBatch == 1 && first > lo && fits(first-1, last):
				t.Fatalf("seed %d: the suffix %d to %d could be longer; sizes %v, cached from %d", seed, first, last, sizes, cached)
			}
		}
		if err := l.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
