package bootstrap

import (
	"testing"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// A replaced seed must outwait the members' dead connections, counted from the moment its name leads to it.
func TestLoneServerListensOnceItIsReachable(t *testing.T) {
	const deadConnectionSteps = 26 // just over five seconds
	self := meta.Server{ID: 1, Name: "seed"}
	m := New(self, nil, func() uint64 { return 7 })
	for range 2 * loneSteps {
		m.Step(self, Facts{Routes: Routes{Missing: []string{"seed:6222"}}})
	}
	for step := range 2 * loneSteps {
		if m.Step(self, Facts{Routes: Routes{Self: true}}).Founded != nil {
			if step < deadConnectionSteps {
				t.Errorf("bootstrapped after %d steps", step)
			}
			return
		}
	}
	t.Error("never bootstrapped")
}
