package meta

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// modelGroup is the Raft group of a stream in memory, reduced to its memberships, beside a real meta machine.
type modelGroup struct {
	t     *testing.T
	m     *Machine
	now   replica.View            // the last membership that was committed
	views map[uint64]replica.View // of the members that have a state
}

// newModelGroup has three replicas on seven servers of a format.
func newModelGroup(t *testing.T, format int) *modelGroup {
	g := &modelGroup{t: t, m: open(t, memory.NewStore(), "m"), views: map[uint64]replica.View{}}
	for id := range uint64(7) {
		do(t, g.m, KindJoinServer, &JoinServer{Server: Server{ID: id + 1, Name: fmt.Sprint("n", id), Format: format}})
	}
	c := config("s", "s.>")
	c.Replicas, c.Storage = 3, api.MemoryStorage
	g.now = replica.View{Index: 1, Voters: do(t, g.m, KindCreateStream, &CreateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3}}).Stream.Genesis}
	for _, id := range g.now.Voters {
		g.views[id] = g.now
	}
	return g
}

func (g *modelGroup) stream() *Stream { return g.m.Stream(Key{"A", "s"}) }

func (g *modelGroup) scale(n int) {
	c := g.stream().Config
	c.Replicas = n
	do(g.t, g.m, KindUpdateStream, &UpdateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3, 4, 5, 6, 7}})
}

func (g *modelGroup) lose(id uint64) {
	delete(g.views, id)
	do(g.t, g.m, KindMemoryLost, &ReplicaLost{Account: "A", Name: "s", Group: g.stream().Group, Replica: id})
}

func (g *modelGroup) lacks(id uint64) bool { return !g.views[id].HasState() }

func (g *modelGroup) hasQuorum(v replica.View) bool {
	most := func(voters []uint64) bool {
		return len(slices.DeleteFunc(slices.Clone(voters), g.lacks)) > len(voters)/2
	}
	return most(v.Voters) && (v.Outgoing == nil || most(v.Outgoing))
}

// lead takes the next step of the plan. Only some members learn of it.
func (g *modelGroup) lead(random *rand.Rand) {
	s := g.stream()
	able, target := slices.DeleteFunc(slices.Clone(g.now.Voters), g.lacks), s.Target()
	leader := able[random.IntN(len(able))]
	if !slices.Contains(target, leader) && (common(able, target) == 0 || random.IntN(2) == 0) { // No voter that stays has caught up.
		target = append(target, leader)
	}
	switch {
	case g.now.Outgoing != nil:
		g.now.Outgoing = nil
	case slices.ContainsFunc(target, g.lacks):
	case !slices.Equal(g.now.Voters, target):
		g.now.Voters, g.now.Outgoing = target, g.now.Voters
	case s.Plan != nil:
		do(g.t, g.m, KindPlanDone, &PlanDone{Account: "A", Name: "s", Group: s.Group, Epoch: s.Epoch})
		for _, id := range s.Plan.Remove {
			delete(g.views, id)
		}
	}
	g.now.Index++
	for _, id := range ids(s.Members()) {
		if !g.stream().gone(id) && (id == leader || random.IntN(3) > 0) {
			g.views[id] = g.now
		}
	}
}

func (g *modelGroup) step(random *rand.Rand) {
	s := g.stream()
	some := s.Members()[random.IntN(len(s.Members()))]
	switch n := random.IntN(12); {
	case n == 0:
		g.scale(1 + random.IntN(5))
	case n == 1 && !s.leaving(some):
		move := &ChangeReplicas{Account: "A", Name: "s", Group: s.Group, Add: []uint64{1 + random.Uint64N(7)}, Remove: []uint64{some.ID}}
		if s.Plan != nil {
			move.Instead = s.Epoch
		}
		do(g.t, g.m, KindChangeReplicas, move)
	case n == 2:
		do(g.t, g.m, KindCancelPlan, &CancelPlan{Account: "A", Name: "s", Group: s.Group, Epoch: s.Epoch, Asked: true})
	case n == 3:
		g.lose(some.ID)
	case g.hasQuorum(g.now) && g.census(func() bool { return true }).Latest().Index == g.now.Index:
		g.lead(random)
	}
}

func (g *modelGroup) census(answers func() bool) *Census {
	c := &Census{Views: map[uint64]replica.View{}}
	for _, id := range ids(g.stream().Members()) {
		if answers() {
			c.Views[id] = g.views[id]
		}
	}
	return c
}

// bareQuorum returns the assignment after as many members are lost as still leaves a quorum.
func (g *modelGroup) bareQuorum(random *rand.Rand) *Stream {
	s, rest := *g.stream(), &modelGroup{views: maps.Clone(g.views)}
	s.Lost = nil
	for _, i := range random.Perm(len(s.Members())) {
		id := s.Members()[i].ID
		delete(rest.views, id)
		if rest.hasQuorum(g.now) {
			s.Lost = append(s.Lost, id)
		} else {
			rest.views[id] = g.views[id]
		}
	}
	return &s
}

// A group with a quorum is never reset, whichever members are silent. A group without one is reset once all members
// answer.
func TestOutlookSeeds(t *testing.T) {
	seen := map[Outlook]int{}
	for seed := range uint64(600) {
		g, random := newModelGroup(t, Format), rand.New(rand.NewPCG(seed, 0))
		for range 60 {
			g.step(random)
			s, all := g.stream(), g.census(func() bool { return true })
			some := g.census(func() bool { return random.IntN(2) == 0 })
			known := all.Latest().Index == g.now.Index // Otherwise the commit update may still be in flight.
			switch alive, got := g.hasQuorum(g.now), s.Outlook(some); {
			case alive && (got == Dead || got == Stalled && known):
				t.Fatalf("seed %d: gives up %+v on %+v: %+v, plan %+v", seed, g.now, some, s, s.Plan)
			case alive && g.bareQuorum(random).Outlook(&Census{}) != Viable:
				t.Fatalf("seed %d: gives up a silent quorum of %+v: %+v, plan %+v", seed, g.now, s, s.Plan)
			case !alive && known && s.Outlook(all) == Viable:
				t.Fatalf("seed %d: waits for %+v on %+v: %+v, plan %+v", seed, g.now, all, s, s.Plan)
			default:
				seen[got]++
			}
		}
	}
	if seen[Stalled] < 100 || seen[Dead] < 100 {
		t.Errorf("outlooks: %v", seen)
	}
}

func TestOutlookOfLogOnlyMembers(t *testing.T) {
	s := &Stream{Replicas: []Replica{{ID: 1}, {ID: 2}}}
	for name, tc := range map[string]struct {
		other replica.View
		want  Outlook
	}{
		"a state that its log continues": {replica.View{Index: 50, Voters: []uint64{1, 2}}, Viable},
		"a state that is too old":        {replica.View{Index: 49, Voters: []uint64{1, 2}}, Stalled},
		"no state":                       {replica.View{Index: 60}, Stalled},
	} {
		if got := s.Outlook(&Census{Views: map[uint64]replica.View{1: {Index: 50}, 2: tc.other}}); got != tc.want {
			t.Errorf("the other member has %s: outlook %d", name, got)
		}
	}
}

func TestEarlierTargetsNeedTheFormatAndDoNotGrow(t *testing.T) {
	for format, want := range map[int]int{FormatRefound - 1: 0, FormatRefound: 1} {
		g := newModelGroup(t, format)
		g.scale(1)
		g.scale(5)
		for range 10 {
			g.lose(g.stream().Target()[4])
		}
		if got := g.stream().Plan.Earlier; len(got) != want {
			t.Errorf("format %d: %v", format, got)
		}
	}
}

func TestRefoundNeedsTheEpochAndSkipsRemovedServers(t *testing.T) {
	g := newModelGroup(t, Format)
	was := g.stream()
	g.lose(was.Replicas[0].ID)
	do(t, g.m, KindRemoveServer, &RemoveServer{ID: 2})
	c := &Refound{Account: "A", Name: "s", Group: was.Group, Epoch: was.Epoch}
	if r := do(t, g.m, KindRefound, c); r.Err == nil {
		t.Fatal("a verdict on an earlier epoch counts")
	}
	c.Epoch++
	if s := do(t, g.m, KindRefound, c).Stream; s.Group == was.Group || s.Plan != nil || !slices.Equal(servers(s), []uint64{1, 3}) {
		t.Errorf("%+v", s)
	}
}
