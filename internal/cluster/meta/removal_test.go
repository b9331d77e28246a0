package meta

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/storage/memory"
)

func TestRemovalGuard(t *testing.T) {
	all := []uint64{1, 2, 3, 4, 5}
	move := func(from int, to uint64) func(*testing.T, *Machine, *Stream) {
		return func(t *testing.T, m *Machine, s *Stream) {
			do(t, m, KindChangeReplicas, &ChangeReplicas{Account: "A", Name: "S", Group: s.Group, Add: []uint64{to}, Remove: []uint64{s.Replicas[from].ID}})
		}
	}
	remove := func(ids ...uint64) func(*testing.T, *Machine, *Stream) {
		return func(t *testing.T, m *Machine, _ *Stream) {
			for _, id := range ids {
				do(t, m, KindRemoveServer, &RemoveServer{ID: id})
			}
		}
	}
	lose := func(t *testing.T, m *Machine, s *Stream) {
		do(t, m, KindReplicaLost, &ReplicaLost{Account: "A", Name: "S", Group: s.Group, Replica: s.Replicas[1].ID})
	}
	cancel := func(t *testing.T, m *Machine, s *Stream) {
		move(0, 1)(t, m, s)
		do(t, m, KindCancelPlan, &CancelPlan{Account: "A", Name: "S", Group: s.Group, Epoch: 1, Asked: true})
	}
	const stream = "no quorum without it: A > S."
	for _, c := range []struct {
		name    string
		on      []uint64
		before  func(*testing.T, *Machine, *Stream)
		guard   RemovalGuard
		refusal string // of removing server 1
	}{
		{"three replicas", []uint64{1, 2, 3}, nil, RemovalGuard{Live: all}, ""},
		{"its own replica is offline", []uint64{1, 2, 3}, nil, RemovalGuard{Live: all[1:]}, ""},
		{"another replica is offline", []uint64{1, 2, 3}, nil, RemovalGuard{Live: []uint64{1, 3, 4, 5}}, stream},
		{"another replica is lost", []uint64{1, 2, 3}, lose, RemovalGuard{Live: all}, stream},
		{"another server was just removed", []uint64{1, 2, 3}, remove(2), RemovalGuard{Live: all}, stream},
		{"two replicas", []uint64{1, 2}, nil, RemovalGuard{Live: all[1:]}, stream},
		{"the only replica", []uint64{1}, nil, RemovalGuard{Live: all}, stream},
		{"the only replica, forced", []uint64{1}, nil, RemovalGuard{Live: all, AcceptLoss: true}, ""},
		{"the only replica is leaving", []uint64{1}, move(0, 2), RemovalGuard{Live: all}, stream},
		{"the only replica is arriving", []uint64{2}, move(0, 1), RemovalGuard{Live: all}, stream},
		{"the only replica is going back", []uint64{2}, cancel, RemovalGuard{Live: all}, stream},
		{"a dead stream elsewhere", []uint64{2}, nil, RemovalGuard{Live: []uint64{1, 3, 4, 5}}, ""},
		{"the meta quorum, forced", []uint64{2}, nil, RemovalGuard{Live: all[:3], AcceptLoss: true}, "2 of 4 servers online"},
		{"the last server, forced", []uint64{1}, remove(2, 3, 4, 5), RemovalGuard{Live: all, AcceptLoss: true}, "the last server"},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := open(t, memory.NewStore(), "m")
			for _, id := range all {
				do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: id, Name: fmt.Sprint("n", id)}})
			}
			s := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("S"), Servers: c.on}).Stream
			if c.before != nil {
				c.before(t, m, s)
			}
			r := do(t, m, KindRemoveServer, &RemoveServer{ID: 1, Guard: &c.guard})
			if refused := r.Err != nil; refused != (c.refusal != "") || refused && !strings.Contains(r.Err.Description, c.refusal) || m.Server(1).Removed == refused {
				t.Errorf("got %v, removed %v; want the refusal %q", r.Err, m.Server(1).Removed, c.refusal)
			}
			if r := do(t, m, KindRemoveServer, &RemoveServer{ID: 1}); r.Err != nil {
				t.Errorf("a command without a guard, as in an old log, is refused: %v", r.Err)
			}
		})
	}
}

// Commands that were made before a removal, and are applied after it, do not make a stream depend on the removed server.
func TestLateCommandsAvoidRemovedServers(t *testing.T) {
	for format, refused := range map[int]bool{FormatMembership - 1: false, FormatMembership: true} {
		m := open(t, memory.NewStore(), "m")
		for id := range uint64(3) {
			do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: id + 1, Name: fmt.Sprint("n", id), Format: format}})
		}
		three := config("three")
		three.Replicas = 3
		wide := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: three, Servers: []uint64{1, 2, 3}}).Stream
		one := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("one"), Servers: []uint64{2}}).Stream
		do(t, m, KindRemoveServer, &RemoveServer{ID: 1})
		for what, r := range map[string]*Result{
			"create":     do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("new"), Servers: []uint64{1}}),
			"scale down": do(t, m, KindUpdateStream, &UpdateStream{Account: "A", Config: config("three"), Keep: wide.Replicas[0].ID}),
			"move":       do(t, m, KindChangeReplicas, &ChangeReplicas{Account: "A", Name: "one", Group: one.Group, Add: []uint64{1}, Remove: one.Genesis}),
		} {
			if (r.Err != nil) != refused {
				t.Errorf("format %d, %s: %v", format, what, r.Err)
			}
		}
	}
}

func TestMoveFromOutdatedEpoch(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	s := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("S"), Servers: []uint64{1, 2, 3}}).Stream
	move := func(replica int, to uint64) *Result {
		return do(t, m, KindChangeReplicas, &ChangeReplicas{
			Account: "A", Name: "S", Group: s.Group, Add: []uint64{to}, Remove: []uint64{s.Replicas[replica].ID}, IfEpoch: &s.Epoch,
		})
	}
	first := move(0, 4)
	do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: first.Stream.Epoch})
	if move(1, 5).Err == nil {
		t.Error("a move that did not know of the previous one is accepted")
	}
}
