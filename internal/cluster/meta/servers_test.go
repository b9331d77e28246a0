package meta

import (
	"testing"

	"github.com/cleatkv/cleat/internal/storage/memory"
)

func TestDelayedJoinChangesNothing(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	command := func(id uint64, route string) *JoinServer {
		s := Server{ID: id, Name: "n", Route: route, Format: Format}
		return &JoinServer{Server: s, Prior: m.Prior(&s)}
	}
	// Each command is followed by all that were made before it, whether they were applied or not.
	var delayed []*JoinServer
	for _, want := range []Server{{ID: 1, Route: "a"}, {ID: 1, Route: "b"}, {ID: 2, Route: "b"}, {ID: 2, Route: "c"}} {
		next := command(want.ID, want.Route)
		delayed = append(delayed, next, command(want.ID, "elsewhere"), command(9, "dead"))
		do(t, m, KindJoinServer, next)
		for _, c := range delayed {
			do(t, m, KindJoinServer, c)
			if all := m.Servers(); len(all) != 1 || all[0].ID != want.ID || all[0].Route != want.Route {
				t.Fatalf("after %+v: %+v, want %+v", c.Server, all[0], want)
			}
		}
	}
	do(t, m, KindRemoveServer, &RemoveServer{ID: 2})
	for _, c := range delayed {
		if r := do(t, m, KindJoinServer, c); r.Err == nil {
			t.Fatalf("%+v has joined after the removal", c.Server)
		}
	}

	do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: 5, Name: "old", Format: FormatPrior - 1}})
	if r := do(t, m, KindJoinServer, delayed[len(delayed)-1]); r.Err != nil {
		t.Errorf("refused, where a member of an earlier format accepts it: %v", r.Err)
	}
}

// A server was renamed to the name of a later one, which had been removed.
func TestPriorIsTheServerThatWouldBeDisplaced(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: 1, Name: "a"}})
	do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: 2, Name: "b"}})
	do(t, m, KindRemoveServer, &RemoveServer{ID: 2})
	do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: 1, Name: "b"}})
	if prior := m.Prior(&Server{ID: 3, Name: "b"}); prior.ID != 1 {
		t.Errorf("it is %+v", prior)
	}
}
