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
