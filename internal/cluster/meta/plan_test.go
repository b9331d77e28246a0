package meta

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// servers lists where the replicas will be once the plan, if there is one, is done.
func servers(s *Stream) (all []uint64) {
	for _, r := range s.Members() {
		if s.Plan == nil || !slices.Contains(s.Plan.Remove, r.ID) {
			all = append(all, r.Server)
		}
	}
	slices.Sort(all)
	return all
}

// The number of replicas is changed again and again, before and after what was planned is done. The
// leader always stays, nobody counts twice, and the plan leads to the last number that was asked for.
func TestScalePlansReplaceEachOther(t *testing.T) {
	for _, doneEach := range []bool{true, false} {
		m := open(t, memory.NewStore(), "m")
		r := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("S", "s.>"), Servers: []uint64{2}})
		leader := r.Stream.Replicas[0].ID
		for _, n := range []int{3, 1, 3, 5, 2, 2, 3, 1} {
			c := config("S", "s.>")
			c.Replicas = n
			r := do(t, m, KindUpdateStream, &UpdateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3, 4, 5}, Keep: leader})
			if r.Err != nil {
				t.Fatalf("to %d: %v", n, r.Err)
			}
			s := r.Stream
			if all := servers(s); len(all) != n || len(slices.Compact(all)) != n || !slices.Contains(all, 2) {
				t.Fatalf("to %d: replicas are to be on %v; plan %+v", n, all, s.Plan)
			}
			if doneEach && s.Plan != nil {
				r = do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: s.Plan.Epoch})
				if s = r.Stream; s.Plan != nil || len(s.Replicas) != n {
					t.Fatalf("to %d: done, but %+v", n, s)
				}
			}
		}
		// What an earlier leader says of a plan that was replaced does not count.
		s := m.Stream(Key{"A", "S"})
		if !doneEach {
			if r := do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: s.Plan.Epoch - 1}); r.Stream.Plan == nil {
				t.Fatal("a plan was ended by the end of an older one")
			}
			do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: s.Plan.Epoch})
			if s = m.Stream(Key{"A", "S"}); s.Plan != nil || len(s.Replicas) != 1 || s.Replicas[0].ID != leader {
				t.Fatalf("%+v", s)
			}
		}
	}
}

// Replicas that are to leave are replaced all at once, in the midst of another change too: as many as are
// asked for remain, on servers that may have them.
func TestUpdateMovesReplicas(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	c := config("S", "s.>")
	c.Replicas = 3
	s := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3}}).Stream
	update := func(n int, to []uint64, from ...uint64) *Result {
		t.Helper()
		c.Replicas = n
		c.Description += "x"
		u := &UpdateStream{Account: "A", Config: c, Servers: to}
		for _, server := range from {
			r, _ := m.Stream(Key{"A", "S"}).On(server)
			u.Leave = append(u.Leave, r.ID)
		}
		return do(t, m, KindUpdateStream, u)
	}
	at := func(want ...uint64) {
		t.Helper()
		s = m.Stream(Key{"A", "S"})
		if got := servers(s); !slices.Equal(got, want) {
			t.Fatalf("replicas are to be on %v, want %v; plan %+v", got, want, s.Plan)
		}
	}
	done := func() {
		t.Helper()
		s = do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: s.Plan.Epoch}).Stream
		if s.Plan != nil {
			t.Fatalf("plan %+v", s.Plan)
		}
	}

	update(3, []uint64{3, 4, 5, 6}, 1, 2)
	at(3, 4, 5)
	update(3, []uint64{6, 7, 8}, 1, 2, 3, 4, 5) // Of these, two were still to come, and two about to go.
	at(6, 7, 8)
	done()
	at(6, 7, 8)
	update(1, []uint64{6, 7, 8})
	if s = m.Stream(Key{"A", "S"}); len(servers(s)) != 1 {
		t.Fatalf("%v", servers(s))
	}
	update(1, []uint64{1}, 6, 7, 8)
	at(1)
	done()
	at(1)
	if r := update(1, []uint64{1}, 1); r.Err == nil {
		t.Error("a replica was sent away that no other server takes")
	}
	at(1)
}

// A plan is cancelled if it was made because a server was absent, and no other. What it has added goes, and the
// replicas that there were stay, whatever is told of it later.
func TestPlanIsCancelled(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	c := config("S", "s.>")
	c.Replicas = 3
	was := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3}}).Stream
	change := func(absent bool) *Stream {
		t.Helper()
		r := do(t, m, KindChangeReplicas, &ChangeReplicas{Account: "A", Name: "S", Group: was.Group, Add: []uint64{4}, Remove: []uint64{was.Replicas[1].ID}, Absent: absent})
		if r.Err != nil {
			t.Fatal(r.Err)
		}
		return r.Stream
	}
	cancel := func(epoch uint64) *Stream {
		return do(t, m, KindCancelPlan, &CancelPlan{Account: "A", Name: "S", Group: was.Group, Epoch: epoch}).Stream
	}
	done := func(epoch uint64) *Stream {
		return do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: was.Group, Epoch: epoch}).Stream
	}
	planned := change(true)
	if s := cancel(planned.Epoch - 1); s.Plan.Epoch != planned.Epoch {
		t.Errorf("another plan was cancelled: %+v", s.Plan)
	}
	s := cancel(planned.Epoch)
	if s.Plan == nil || s.Plan.Epoch == planned.Epoch || !slices.Equal(servers(s), []uint64{1, 2, 3}) {
		t.Fatalf("cancelled, and now %+v", s.Plan)
	}
	if s := done(planned.Epoch); s.Plan == nil {
		t.Error("the end of the cancelled plan ended the one that undoes it")
	}
	if again := cancel(s.Plan.Epoch); again.Plan.Epoch != s.Plan.Epoch {
		t.Error("the undoing was undone")
	}
	if s = done(s.Plan.Epoch); s.Plan != nil || !slices.Equal(s.Replicas, was.Replicas) {
		t.Errorf("%+v, where there was %+v", s, was)
	}
	planned = change(false)
	if s := cancel(planned.Epoch); s.Plan == nil || s.Plan.Epoch != planned.Epoch {
		t.Error("what an operator asked for was cancelled")
	}
}

// A server that is to get a replica goes for good before it has it. Another one takes its place in the plan, and whoever is to leave by it
// still does; what is said of the plan before does not count any more.
func TestPlanIsRedirected(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	c := config("S", "s.>")
	c.Replicas = 3
	s := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3}}).Stream
	change := func(c ChangeReplicas) *Result {
		c.Account, c.Name, c.Group = "A", "S", s.Group
		return do(t, m, KindChangeReplicas, &c)
	}
	first := s.Replicas[0].ID
	s = change(ChangeReplicas{Add: []uint64{4}, Remove: []uint64{first}}).Stream
	old := s.Plan
	for _, instead := range []uint64{0, old.Epoch + 1} {
		if r := change(ChangeReplicas{Add: []uint64{5}, Remove: []uint64{old.Add[0].ID}, Instead: instead}); r.Err == nil {
			t.Fatalf("a change instead of plan %d replaced plan %d", instead, old.Epoch)
		}
	}
	r := change(ChangeReplicas{Add: []uint64{5}, Remove: []uint64{old.Add[0].ID}, Instead: old.Epoch})
	if r.Err != nil {
		t.Fatal(r.Err)
	}
	if s = r.Stream; !slices.Equal(servers(s), []uint64{2, 3, 5}) {
		t.Fatalf("replicas are to be on %v; plan %+v", servers(s), s.Plan)
	}
	if s = do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: old.Epoch}).Stream; s.Plan == nil {
		t.Fatal("a plan was ended by the end of an older one")
	}
	s = do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: s.Plan.Epoch}).Stream
	if s.Plan != nil || len(s.Replicas) != 3 || !slices.Equal(servers(s), []uint64{2, 3, 5}) {
		t.Fatalf("done, but %+v", s)
	}
}

// Whoever asked for a move can take that back while it is on its way, and only then.
func TestMoveIsCancelled(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	c := config("S", "s.>")
	c.Replicas = 3
	was := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3}}).Stream
	cancel := func(epoch uint64) *Result {
		return do(t, m, KindCancelPlan, &CancelPlan{Account: "A", Name: "S", Group: was.Group, Epoch: epoch, Asked: true})
	}
	if r := cancel(0); !errors.Is(r.Err, api.ErrMoveNotInProgress) {
		t.Errorf("without a move: %v", r.Err)
	}
	change := &ChangeReplicas{Account: "A", Name: "S", Group: was.Group, Add: []uint64{4}, Remove: []uint64{was.Replicas[1].ID}}
	planned := do(t, m, KindChangeReplicas, change).Stream
	if !planned.Moving() {
		t.Fatal("there is no move")
	}
	r := cancel(planned.Plan.Epoch)
	if r.Err != nil || r.Stream.Moving() {
		t.Fatalf("%v, %+v", r.Err, r.Stream)
	}
	if again := cancel(r.Stream.Plan.Epoch); !errors.Is(again.Err, api.ErrMoveNotInProgress) {
		t.Errorf("cancelled twice: %v", again.Err)
	}
	now := do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: was.Group, Epoch: r.Stream.Plan.Epoch}).Stream
	if !slices.Equal(now.Replicas, was.Replicas) {
		t.Errorf("the replicas are %v, and were %v", now.Replicas, was.Replicas)
	}
	lost := do(t, m, KindReplicaLost, &ReplicaLost{Account: "A", Name: "S", Group: was.Group, Replica: was.Replicas[0].ID}).Stream
	if r := cancel(lost.Plan.Epoch); !errors.Is(r.Err, api.ErrMoveNotInProgress) {
		t.Errorf("a replica that has lost what it held stays: %v", r.Err)
	}
}

// Whatever way a replica goes, the stream as it was with it is told once.
func TestLeftReplicasAreTold(t *testing.T) {
	m, behind := open(t, memory.NewStore(), "m"), open(t, memory.NewStore(), "behind")
	c := config("S", "s.>")
	c.Replicas = 3
	s := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3}}).Stream
	install := func() {
		t.Helper()
		var state bytes.Buffer
		if _, err := m.WriteSnapshot(&state); err != nil {
			t.Fatal(err)
		}
		if err := installSnapshot(behind, &state); err != nil {
			t.Fatal(err)
		}
	}
	install()
	left := func(want ...*Stream) {
		t.Helper()
		if got := m.TakeLeft(); !slices.EqualFunc(got, want, func(a, b *Stream) bool { return a.Epoch == b.Epoch && len(a.Members()) == len(b.Members()) }) {
			t.Errorf("told of %+v, not of %+v", got, want)
		}
	}
	planned := do(t, m, KindChangeReplicas, &ChangeReplicas{Account: "A", Name: "S", Group: s.Group, Add: []uint64{4}, Remove: []uint64{s.Replicas[0].ID}}).Stream
	left() // All are still needed.
	done := do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: planned.Plan.Epoch}).Stream
	left(planned)
	install()
	do(t, m, KindDeleteStream, &DeleteStream{Account: "A", Name: "S"})
	left(done)
	install()
	if n := len(behind.TakeLeft()); n != 2 {
		t.Errorf("a member that was given the states was told of %d", n)
	}
}
