package api

import (
	"math/rand/v2"
	"reflect"
	"testing"
)

// TestFindTransaction generates logs in which some members lack their headers, and unrelated writes have adjacent times.
func TestFindTransaction(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		writes, spans := map[uint64]Write{}, map[uint64]RevisionRange{}
		last, now := uint64(0), int64(1000)
		for range 8 {
			size, plain := 1+rng.Uint64N(5), rng.IntN(3) == 0
			span := RevisionRange{last + 1, last + size}
			intact := span.From + rng.Uint64N(size)
			for range size {
				last, now = last+1, now+1
				w := Write{Time: now, Selected: rng.IntN(2) == 0}
				if !plain {
					spans[last] = span
				}
				if !plain && (last == intact || rng.IntN(3) > 0) {
					w.Batch.From = span.From
					if last == span.To {
						w.Batch.To = last
					}
				}
				writes[last] = w
			}
			if !plain && writes[last].Batch.To == 0 || rng.IntN(2) == 0 { // Without a commit header, only the time ends it.
				now += 1000
			}
		}
		for revision := range last + 1 {
			var want *Transaction
			if span, ok := spans[revision]; ok {
				want = &Transaction{From: span.From, To: span.To}
				for seq := span.From; seq <= span.To && revision < span.To; seq++ {
					want.Applied = want.Applied || writes[seq].Selected && seq <= revision
					want.Pending = want.Pending || writes[seq].Selected && seq > revision
				}
			}
			if got := FindTransaction(revision, func(seq uint64) Write { return writes[seq] }); !reflect.DeepEqual(got, want) {
				t.Fatalf("seed %d, revision %d: got %+v, want %+v", seed, revision, got, want)
			}
		}
	}
}
