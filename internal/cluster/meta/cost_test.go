package meta

import (
	"fmt"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

func patterns(format string, n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprintf(format, i))
	}
	return all
}

func TestCostOfConfigurationIsBounded(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	bounded := Limits{Reserve: &Reservations{Account: -1, Server: -1}, Filtered: true}
	create := func(c api.StreamConfig, l Limits) *api.Error {
		return do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: c, Limits: l, Servers: []uint64{1}}).Err
	}
	copying := func(name, origin, format string) api.StreamConfig {
		c, o := config(name, name), &api.StreamSource{Name: origin}
		for _, f := range patterns(format, 1100) {
			o.SubjectTransforms = append(o.SubjectTransforms, api.SubjectTransform{Source: f})
		}
		c.Sources = []*api.StreamSource{o}
		return c
	}
	for _, c := range []api.StreamConfig{config("W", patterns("w%d.*.x", 1000)...), config("L", patterns("l.%d.*.a", 20_000)...), copying("P", "Q", "p.%d")} {
		if err := create(c, bounded); err != nil {
			t.Fatalf("%s: %v", c.Name, err)
		}
	}
	crossing := config("X", patterns("*.y%d.z", 1000)...)
	for _, c := range []api.StreamConfig{crossing, copying("Q", "P", "q.%d")} {
		if before, applied := m.CheckCost("A", &c, true), create(c, bounded); before != errTooComplex || applied != errTooComplex {
			t.Errorf("%s: %v before the proposal, %v when applied", c.Name, before, applied)
		}
	}
	if err := create(config("O", "*.*.x"), bounded); err != api.ErrStreamSubjectOverlap {
		t.Errorf("an overlap: %v", err)
	}

	// A command from an earlier version keeps its result, and its stream can still be changed.
	crossing.Subjects = crossing.Subjects[:600]
	if err := create(crossing, Limits{}); err != nil {
		t.Fatal(err)
	}
	crossing.Description = "changed"
	if r := do(t, m, KindUpdateStream, &UpdateStream{Account: "A", Config: crossing, Limits: bounded}); r.Err != nil {
		t.Error(r.Err)
	}
}
