package placement

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

// Two servers are drained, and there is room for only one of their replicas.
func TestStuckReplicas(t *testing.T) {
	l := NewLayout(&api.Layout{
		Servers: []api.LayoutServer{
			{ID: "a", Name: "a", Online: true, Tags: []string{"!jetstream"}},
			{ID: "b", Name: "b", Online: true, Tags: []string{"!jetstream"}},
			{ID: "c", Name: "c", Online: true},
		},
		Streams: []api.LayoutStream{{Name: "S", Servers: []string{"a", "b"}}},
	})
	plan := l.Balance(func(*api.LayoutStream) uint64 { return 1 })
	if stuck := l.Stuck(plan); len(plan) != 1 || len(stuck) != 1 || stuck[0].From == plan[0].From {
		t.Errorf("plan %+v, stuck %+v", plan, stuck)
	}
}
