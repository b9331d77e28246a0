//go:build planted

package repair

import (
	"testing"

	"github.com/cleatkv/cleat/internal/planted"
)

// TestPlanted has a start ignore the records. Whole clusters seldom show that: most damage is found again.
func TestPlanted(t *testing.T) {
	f := planted.LossForgotten
	must(t, planted.Plant(f.String()))
	defer planted.Plant("")
	_, _, within := f.Shown()
	for seed := uint64(1); seed <= within; seed++ {
		if err := simulate(t, seed, map[[2]uint8]bool{}); err != nil {
			t.Logf("seed %d finds %s: %v", seed, f, err)
			return
		}
	}
	t.Errorf("%s is not found by %d seeds", f, within)
}
