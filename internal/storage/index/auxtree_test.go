package index

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/effort"
)

// auxModel is the expected content of an index: each key's value and the AuxClock after it was set.
type auxModel map[string]auxVersion

type auxVersion struct {
	value string
	clock uint64
}

// randomAuxKey returns keys that exercise prefixes and heads: short ones, ones that differ only in trailing zero bytes,
// numbered ones, and ones that share more than a node's prefix and head can hold.
func randomAuxKey(rng *rand.Rand, spread int) string {
	n := rng.IntN(spread)
	switch rng.IntN(7) {
	case 0:
		return strings.Repeat("\x00", n%12) + strings.Repeat("a", n%5) + strings.Repeat("\x00", n%11)
	case 1:
		return fmt.Sprint(strings.Repeat("long/", 30), n)
	case 3:
		return []string{"retain/r", "retain/r/", "retain/r0", "retain/window"}[n%4] + fmt.Sprint(n)[:n%2]
	case 4:
		return fmt.Sprint(AuxTombstone, []string{"retain/k/", "retain/r/", "retain/r/", "retain/w"}[n%4], n)
	case 2:
		return fmt.Sprint("retain/k/key.", n/8, "\x00\xff\xff\xff\xff\xff\xff\xff", n%8)
	}
	return string(binary.BigEndian.AppendUint64([]byte("retain/r/"), uint64(n)))
}

func TestAuxTreeMatchesModel(t *testing.T) {
	for seed, spread := range []int{10, 300, 12_000} {
		rng := rand.New(rand.NewPCG(uint64(seed), 1))
		x, want := New(), auxModel{}
		for round := range effort.Pick(14, 24) {
			before, wantBefore, clock := x, maps.Clone(want), x.AuxClock()
			x = x.Clone()
			existing := slices.Sorted(maps.Keys(want))
			replaced := map[string]bool{}
			for i := range spread {
				key := randomAuxKey(rng, spread)
				shrinking := round%12 >= 6
				if shrinking && len(existing) > 0 {
					key = existing[rng.IntN(len(existing))]
					if round%2 == 0 {
						key = existing[i/4%len(existing)] // A run of neighbors, so that nodes become empty.
					}
				}
				if shrinking == (rng.IntN(10) == 0) {
					value := fmt.Sprint(round, i)[:rng.IntN(3)]
					_, replaced[key] = want[key]
					x.SetAux(key, []byte(value))
					want[key] = auxVersion{value, x.AuxClock()}
					continue
				}
				if _, there := want[key]; x.DeleteAux(key) != there {
					t.Fatalf("DeleteAux(%q) = %v", key, !there)
				}
				delete(want, key)
			}
			run := slices.Sorted(maps.Keys(want))
			run = run[rng.IntN(len(run)+1):]
			run = run[:min(len(run), spread/20)]
			var listed Keys
			for _, key := range run {
				if want[key].clock <= clock || replaced[key] {
					listed.Add(key)
				}
				delete(want, key)
			}
			if got := x.DeleteAuxKeys(nil, clock, run...); !slices.Equal(got, listed) {
				t.Fatalf("DeleteAuxKeys listed %q, want %q", got, listed)
			}
			checkAux(t, rng, x, want, clock)
			checkAux(t, rng, before, wantBefore, 0)
		}
		for key := range want { // order: all are deleted
			x.DeleteAux(key)
		}
		checkAux(t, rng, x, nil, 0)
		if x.aux.bulk.depth+x.aux.tombstones.depth+x.aux.rest.depth != 0 {
			t.Fatalf("the empty trees have depths %d and %d", x.aux.bulk.depth, x.aux.rest.depth)
		}
	}
}

func checkAux(t *testing.T, rng *rand.Rand, x *Index, want auxModel, clock uint64) {
	t.Helper()
	keys := slices.Sorted(maps.Keys(want))
	var bytes int64
	var changed, gotChanged []string
	for _, key := range keys {
		if value, ok := x.Aux(key); !ok || string(value) != want[key].value {
			t.Fatalf("Aux(%q) = %q, %v; want %q", key, value, ok, want[key].value)
		}
		bytes += int64(len(newAuxItem(key, []byte(want[key].value))))
		if want[key].clock > clock {
			changed = append(changed, key)
		}
	}
	x.aux.ascend("", clock, func(it auxItem) bool {
		gotChanged = append(gotChanged, it.key())
		return true
	})
	if !slices.Equal(gotChanged, changed) || x.AuxBytes() != bytes {
		t.Fatalf("%d changed records and %d bytes, want %d and %d", len(gotChanged), x.AuxBytes(), len(changed), bytes)
	}
	for range 200 {
		from := randomAuxKey(rng, len(keys)+1)
		i, there := slices.BinarySearch(keys, from)
		var got []string
		x.AuxFrom("", from, func(key string, _ []byte) bool {
			got = append(got, key)
			return len(got) < 100
		})
		if _, ok := x.Aux(from); ok != there || !slices.Equal(got, keys[i:min(i+100, len(keys))]) {
			t.Fatalf("wrong records from %q: %q", from, got)
		}
	}
}
