package apply

import (
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/fleet"
)

func TestOverdueCommandIsReported(t *testing.T) {
	w := newWorld(t, policy{reloads: true}, "")
	w.offer(1, "a")
	w.settle()
	w.m.ranLong()
	if o := w.m.outcome(); o == nil || o.State != fleet.Pending || o.Version.Revision != 1 || !strings.Contains(o.Warning, "still running") {
		t.Errorf("while it runs: %+v", o)
	}
	w.endRun(true)
	w.settle()
	if o := w.reported; o.State != fleet.Applied || o.Warning != "" {
		t.Errorf("after it has ended: %+v", o)
	}
}
