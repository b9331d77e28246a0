package stream

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// Each purge begins with the revisions 1 to 6, which are k.0 to k.2 twice.
func TestPurgeWithdrawsValuesThatWereOverwritten(t *testing.T) {
	overwrittenBetweenSteps := func(filter string) func(*stepWorld) {
		return func(w *stepWorld) {
			rest := w.apply(EncodePurge(&Purge{Filter: filter, Most: 1})).Rest
			w.fill("k.%d", 3, 1)
			for rest != nil {
				rest = w.apply(EncodePurge(rest)).Rest
			}
		}
	}
	once := func(p Purge) func(*stepWorld) { return func(w *stepWorld) { w.apply(EncodePurge(&p)) } }
	for name, c := range map[string]struct {
		purge func(*stepWorld)
		left  []uint64
	}{
		"filter":         {overwrittenBetweenSteps("k.>"), []uint64{7, 8, 9}},
		"everything":     {overwrittenBetweenSteps(""), []uint64{7, 8, 9}},
		"bound":          {once(Purge{Filter: "k.*", Seq: 3, Most: 100}), []uint64{3, 4, 5, 6}},
		"other keys":     {once(Purge{Filter: "*.1", Seq: 4, Most: 100}), []uint64{1, 3, 4, 5, 6}},
		"key with bound": {once(Purge{Filter: "k.1", Seq: 5, Most: 100}), []uint64{1, 3, 4, 5, 6}},
		"key with keep":  {once(Purge{Filter: "k.1", Keep: 1}), []uint64{1, 3, 4, 5, 6}},
		"mirror": {func(w *stepWorld) {
			w.apply(AppendMirroredRemovals(nil, 6, []api.KeyRemoval{{Subject: "k.1", Seq: 2, Purged: true}}))
		}, []uint64{1, 3, 4, 5, 6}},
	} {
		for _, window := range []string{"1h", ""} {
			t.Run(fmt.Sprint(name, "/", window), func(t *testing.T) {
				config := retainConfig(1, window)
				if name == "mirror" {
					asMirror(&config)
				}
				w := newStepWorld(t, "memory", config)
				w.configure()
				log := w.s.OpenChangeLog(changelog.NewBudget(1 << 20))
				defer log.Close()
				w.fill("k.%d", 3, 2)
				c.purge(w)
				var left []uint64
				for m, _ := log.Next(&changelog.Selector{}, 1); m.Seq != 0; m, _ = log.Next(&changelog.Selector{}, m.Seq+1) {
					left = append(left, m.Seq)
				}
				if !slices.Equal(left, c.left) {
					t.Errorf("a watcher receives the revisions %v, want %v", left, c.left)
				}
				if retained := w.s.window.Load() != nil; retained && w.readable(">") != len(left) {
					t.Errorf("the retention window serves %d revisions, and the change log %d", w.readable(">"), len(left))
				}
			})
		}
	}
}
