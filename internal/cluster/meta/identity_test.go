package meta

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// named opens a machine with one member for each name, with ids from 1.
func named(t *testing.T, format int, names ...string) *Machine {
	m := open(t, memory.NewStore(), "m")
	for i, name := range names {
		do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: uint64(i + 1), Name: name, Format: format}})
	}
	return m
}

func TestNamesStayUniqueAndTheFormatNeverFalls(t *testing.T) {
	for seed := range uint64(50) {
		random, m := rand.New(rand.NewPCG(seed, 0)), named(t, Format, "a", "b", "c")
		for step := range 100 {
			id, name, before := 1+random.Uint64N(20), string(rune('a'+random.IntN(4))), len(m.Servers())
			if guard := []*RemovalGuard{nil, {AcceptLoss: true}}[random.IntN(2)]; random.IntN(2) == 0 {
				do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: id, Name: name, Format: Format - random.IntN(2)}, Guard: guard})
			} else {
				do(t, m, KindReturn, &Return{ID: id, Name: name, Prior: m.Prior(&Server{Name: name}).ID, Guard: guard})
			}
			if len(m.Named(name)) > 1 || len(m.Servers()) < before || m.Floor() != Format {
				t.Fatalf("seed %d, step %d: %d members named %s, %d of %d members left, floor %d",
					seed, step, len(m.Named(name)), name, len(m.Servers()), before, m.Floor())
			}
		}
	}
}

// Released builds replay the same log, so the rules must not change while one of them may be a member.
func TestOldVerdictsBelowFormatIdentity(t *testing.T) {
	m := named(t, FormatIdentity-1, "a", "b", "c")
	do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: 2, Name: "a", Format: FormatPrior}})
	if s := m.Server(2); s.Name != "a" || m.Recorded() != FormatPrior || m.Floor() != 0 {
		t.Errorf("%+v", s)
	}
	do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: 4, Name: "a", Format: FormatPrior}})
	if a, b := m.Server(1), m.Server(2); !a.Removed || !b.Removed || a.Replaced || b.Replaced {
		t.Errorf("%+v, %+v", a, b)
	}
}

func TestReplacementRemovesOneDeadServer(t *testing.T) {
	m := named(t, FormatIdentity-1, "a", "b", "c")
	for i, name := range []string{"a", "a", "c"} { // A released build has recorded one name twice.
		do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: uint64(i + 1), Name: name, Format: Format}})
	}
	for _, c := range []*JoinServer{
		{Server: Server{ID: 4, Name: "a", Format: Format}},
		{Server: Server{ID: 4, Name: "c", Format: Format}, Guard: &RemovalGuard{Live: []uint64{1, 2, 3}, AcceptLoss: true}},
	} {
		if r := do(t, m, KindJoinServer, c); r.Err == nil || len(m.Servers()) != 3 {
			t.Errorf("%+v: %+v", c, r)
		}
	}
}

func TestReplacedServerReturns(t *testing.T) {
	m, guard := named(t, Format, "a", "b", "c"), &RemovalGuard{Live: []uint64{1, 2}, AcceptLoss: true}
	lost := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("S"), Servers: []uint64{3}}).Stream
	do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("T"), Servers: []uint64{1, 2, 3}})
	member := m.Server(3).Member
	do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: 4, Name: "c", Format: Format}, Guard: guard})
	for _, name := range []string{"S", "T"} {
		do(t, m, KindDeleteStream, &DeleteStream{Account: "A", Name: name})
	}
	if r := do(t, m, KindReturn, &Return{ID: 3, Name: "c", Prior: 9, Guard: guard}); r.Err == nil {
		t.Error("a decision about another successor was applied")
	}
	do(t, m, KindReturn, &Return{ID: 3, Name: "c", Prior: 4, Guard: guard})
	do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: 3, Name: "c", Route: "new", Format: Format}})
	if s := m.Server(3); s.Removed || s.Member != member || !slices.Equal(s.Abandoned, []uint64{lost.Group}) || !m.Server(4).Replaced {
		t.Errorf("it is %+v, and its successor is %+v", s, m.Server(4))
	}
	do(t, m, KindReturn, &Return{ID: 4, Name: "c", Prior: 3})
	if r := do(t, m, KindReturn, &Return{ID: 4, Name: "c", Prior: 3, Guard: guard}); r.Err == nil || m.Server(3).Removed {
		t.Error("a server that only hands over was readmitted")
	}
}

func TestRecoveredServerIsNotReplaced(t *testing.T) {
	m := named(t, Format, "a", "b", "a")
	if r := do(t, m, KindRecover, &Recover{Cluster: 7, Server: 1}); r.Server.Removed || r.Server.Replaced {
		t.Errorf("%+v", r.Server)
	}
}

func TestDeadlock(t *testing.T) {
	report := func(member, index uint64, restored bool, voters ...uint64) replica.Remains {
		return replica.Remains{Member: member, LastTerm: 1, LastIndex: index, DiskRestored: restored, Voters: voters}
	}
	emptied := func(member uint64) replica.Remains {
		r := report(member, replica.GenesisIndex, true, 1, 2)
		r.Emptied = true
		return r
	}
	two := &Stream{Replicas: []Replica{{ID: 1}, {ID: 2}}}
	three := &Stream{Replicas: []Replica{{ID: 1}, {ID: 2}, {ID: 3}}}
	growing := &Stream{Replicas: two.Replicas, Plan: &Plan{Add: []Replica{{ID: 3}}}}
	for name, c := range map[string]struct {
		s       *Stream
		reports []replica.Remains
		want    uint64
	}{
		"restored before a scale-down":  {two, []replica.Remains{report(1, 5, true, 1, 2, 3), report(2, 9, false, 1, 2)}, 2},
		"restored before a scale-up":    {two, []replica.Remains{report(1, 9, false, 1, 2), report(2, 0, true)}, 1},
		"all restored":                  {three, []replica.Remains{report(1, 5, true, 1), report(2, 9, true, 1, 2, 3), report(3, 8, true, 1, 2, 3)}, 2},
		"the voters are current":        {two, []replica.Remains{report(1, 5, true, 1, 2), report(2, 9, false, 1, 2)}, 0},
		"the others have a quorum":      {three, []replica.Remains{report(1, 5, true, 1), report(2, 9, false, 1, 2, 3), report(3, 8, false, 1, 2, 3)}, 0},
		"only a learner is outdated":    {growing, []replica.Remains{report(1, 5, true, 1, 2), report(2, 5, true, 1, 2), report(3, 0, true)}, 0},
		"all emptied":                   {two, []replica.Remains{emptied(1), emptied(2)}, 1},
		"all emptied, with a learner":   {growing, []replica.Remains{emptied(1), emptied(2), report(3, 0, false)}, 1},
		"one emptied":                   {two, []replica.Remains{emptied(1), report(2, 19, true, 1, 2)}, 0},
		"emptied, a report is missing":  {two, []replica.Remains{emptied(1)}, 0},
		"a report is missing":           {three, []replica.Remains{report(1, 5, true, 1), report(2, 9, false, 1, 2, 3)}, 0},
		"a lost log may have been best": {two, []replica.Remains{report(1, 5, true, 1), {Member: 2, Lost: true}}, 0},
	} {
		if got := c.s.Deadlock(c.reports); got != c.want {
			t.Errorf("%s: the source is %d, want %d", name, got, c.want)
		}
	}
}
