package natskv

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestListAllMissesNothingThatStays(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		var list []string
		create := func(n int) {
			for range n {
				list = append(list, fmt.Sprintf("%016x", r.Uint64()))
			}
			slices.Sort(list)
		}
		create(r.IntN(1500))
		stayed := slices.Clone(list)
		creations, deletions := r.IntN(100), r.IntN(400)
		got, err := ListAll(func(name string) string { return name }, func(offset int) ([]string, int, error) {
			create(r.IntN(creations + 1))
			from := r.IntN(len(list) + 1)
			to := min(from+r.IntN(deletions+1), len(list))
			if from < to {
				stayed = slices.DeleteFunc(stayed, func(name string) bool { return list[from] <= name && name <= list[to-1] })
			}
			list = slices.Delete(list, from, to)
			return list[min(offset, len(list)):min(offset+256, len(list))], len(list), nil
		})
		if err != nil || !slices.IsSorted(got) || len(slices.Compact(slices.Clone(got))) != len(got) {
			t.Fatalf("seed %d: an error, or not sorted, or a duplicate: %v", seed, err)
		}
		for _, name := range stayed {
			if _, ok := slices.BinarySearch(got, name); !ok {
				t.Fatalf("seed %d: %s is missing", seed, name)
			}
		}
	}
}

func TestListAllEndsIfPagesNeverOverlap(t *testing.T) {
	_, err := ListAll(func(name string) string { return name }, func(offset int) ([]string, int, error) {
		if offset == 0 {
			return []string{"a", "b"}, 10, nil
		}
		return nil, 10, nil
	})
	if err == nil {
		t.Error("an incomplete list was returned as complete")
	}
}
