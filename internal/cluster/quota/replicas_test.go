package quota

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

func TestProjectionCountsPendingChanges(t *testing.T) {
	var p Projection
	p.AddStream("A", api.FileStorage, 100, 1)
	p.AddStream("B", api.FileStorage, 10, 1)
	p.AddStream("C", api.FileStorage, 1, 3)
	p.AddStream("M", api.MemoryStorage, 5000, 1)
	p.AddChange("A", 3)
	p.AddChange("A", 3)
	p.AddChange("C", 1)
	p.AddChange("deleted", 5)
	for _, c := range []struct {
		name     string
		replicas int
		tiered   bool
		needs    int64 // the lowest limit that fits
	}{
		{"B", 3, false, 333},
		{"A", 5, false, 513},
		{"A", 2, false, 0},
		{"M", 2, false, 10000},
		{"B", 3, true, 111},
		{"A", 3, true, 0},
		{"C", 2, true, 1},
		{"deleted", 3, false, 0},
	} {
		if !p.Fits(c.name, c.replicas, c.tiered, c.needs) || c.needs > 0 && p.Fits(c.name, c.replicas, c.tiered, c.needs-1) {
			t.Errorf("%+v: another limit is needed", c)
		}
	}
}
