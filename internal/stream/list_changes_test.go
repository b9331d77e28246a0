package stream

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/subject"
)

// Each page does bounded work, so the number of pages shows whether the cost follows the output or the window.
func TestListingChangesCostsItsOutput(t *testing.T) {
	rng := rand.New(rand.NewPCG(4, 8))
	w := newRetainWorld(t, "file", retainConfig(1, "1h"))
	var written []string
	for entry := range uint64(60) {
		var commands [][]byte
		for range 500 {
			key := fmt.Sprint("hot.", rng.IntN(200))
			if n := rng.IntN(1000); entry >= 2 && entry < 12 {
				key = "burst.a"
			} else if n < 3 {
				key = fmt.Sprint("cold.", n)
			}
			written, commands = append(written, key), append(commands, AppendPublish(nil, key, nil, nil))
		}
		_, err := w.s.Apply(replica.Entry{Index: 10 + entry, Term: 1}, int64(w.twin.now)+1, commands)
		must(t, err)
	}
	a := changelog.OpenArchive(w.engine)
	const last = 1 << 40 // as after a restore
	for _, filter := range []string{">", "hot.7", "cold.>", "*.1", "burst.a", "none"} {
		var want, got []uint64
		from := 1 + rng.Uint64N(100)
		for i, key := range written {
			if seq := uint64(i + 1); seq >= from && subject.Match(filter, key) {
				want = append(want, seq)
			}
		}
		add := func(rec *changelog.Record) bool {
			got = append(got, rec.Seq)
			return true
		}
		pages := 0
		for next := from; next <= last; pages++ {
			next = a.Changes([]string{filter}, next, last, add)
		}
		if !slices.Equal(got, want) || pages > 2+len(want)/1000 {
			t.Errorf("%s: %d changes in %d pages, want %d", filter, len(got), pages, len(want))
		}
		slices.Reverse(want)
		for _, limit := range []int{1, 20, 4500} {
			got, pages = nil, 0
			for to := uint64(last); to >= from && len(got) < limit; pages++ {
				to = a.LastChanges([]string{filter}, from, to, limit-len(got), add)
			}
			if !slices.Equal(got, want[:min(limit, len(want))]) || pages > 2 {
				t.Errorf("the last %d of %s: %d changes in %d pages, of %d", limit, filter, len(got), pages, len(want))
			}
		}
	}
	must(t, a.Err())
}
