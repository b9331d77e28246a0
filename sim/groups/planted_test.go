//go:build planted

package groups

import (
	"fmt"
	"testing"

	"github.com/cleatkv/cleat/internal/planted"
)

// worlds are the groups of some tests.
var worlds = map[string]func(seed uint64){
	"TestSimSeeds":   func(seed uint64) { simulate(catcher{}, seed, "") },
	"TestSimMembers": func(seed uint64) { changingWorld(catcher{}, seed, "").simulate() },
	"TestSimLeases":  func(seed uint64) { leasingWorld(catcher{}, seed).simulate() },
	"TestSimLearner": func(seed uint64) { newWorldOf(catcher{}, seed, "", 4, 4).simulate() },
	"TestSimSuspects": func(seed uint64) {
		w := newWorldOf(catcher{}, seed, "", 3)
		w.repairing.on = true
		w.simulate()
	},
}

// TestPlanted has members with each fault that single groups are to show, and tells which seed finds it first.
// These are faults that need a crash, or a message, between two steps that in a whole cluster follow each other at once.
func TestPlanted(t *testing.T) {
	for _, f := range planted.All() {
		by, test, seeds := f.Shown()
		if by != "groups" {
			continue
		}
		t.Run(f.String(), func(t *testing.T) {
			if err := planted.Plant(f.String()); err != nil {
				t.Fatal(err)
			}
			for seed := *first; seed < *first+seeds; seed++ {
				if what := wrong(func() { worlds[test](seed) }); what != "" {
					t.Logf("seed %d finds it: %s", seed, what)
					return
				}
			}
			t.Errorf("not found by %d seeds", seeds)
		})
	}
}

// wrong is caught for members that may panic: Raft does when it is lied to.
func wrong(run func()) (what string) {
	defer func() {
		if p := recover(); p != nil {
			what = fmt.Sprint("panic: ", p)
		}
	}()
	return caught(run)
}
