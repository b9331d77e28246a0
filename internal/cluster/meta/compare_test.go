package meta

import (
	"encoding/hex"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

func digest(t *testing.T, f storage.Frozen) string {
	t.Helper()
	d, err := storage.DigestOf(f, func() error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	return hex.EncodeToString(d.Sum[:])
}

// What a Compare command has the machine hold on to is the state behind its log entry, whatever comes later, and it
// changes nothing.
func TestCompareHoldsTheState(t *testing.T) {
	store := memory.NewStore()
	m := open(t, store, "m")
	do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("S", "s.>"), Servers: []uint64{7}})
	before := digest(t, m.engine.Freeze())
	do(t, m, KindCompare, &Compare{})
	at := m.Applied().Index
	do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("T", "t.>"), Servers: []uint64{7}})
	held := m.TakeFrozen()
	defer held.Release()
	if got := digest(t, held); got != before || held.Applied().Index != at || held.Stamp != 1000 {
		t.Errorf("it holds %s of entry %d, asked for at %d; want %s of %d", got, held.Applied().Index, held.Stamp, before, at)
	}
	if m.TakeFrozen().Frozen != nil {
		t.Error("it gives the state twice")
	}
}

// Servers that run different versions compare what they hold. So if this fails, and older servers leave other records
// after the same commands, make the change depend on a new Format.
func TestFormatNamesTheRecords(t *testing.T) {
	const want = "871045624b4c7e5053694c7124f896f4465c6afc144e4a21b7b57c82e8e115dc"
	m := open(t, memory.NewStore(), "m")
	for i, name := range []string{"n1", "n2", "n3", "n4"} {
		do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: uint64(i + 7), Name: name, Route: name + ":6222", Tags: []string{"a"}}})
	}
	create := &CreateStream{Account: "A", Config: config("S", "s.>"), Servers: []uint64{7, 8, 9}}
	create.Config.Replicas = 3
	s := do(t, m, KindCreateStream, create).Stream
	update := &UpdateStream{Account: "A", Config: s.Config}
	update.Config.Description = "changed"
	do(t, m, KindUpdateStream, update)
	do(t, m, KindReplicaLost, &ReplicaLost{Account: "A", Name: "S", Group: s.Group, Replica: s.Replicas[1].ID})
	plan := m.Stream(Key{"A", "S"}).Plan
	do(t, m, KindPlanDone, &PlanDone{Account: "A", Name: "S", Group: s.Group, Epoch: plan.Epoch})
	do(t, m, KindChangeReplicas, &ChangeReplicas{Account: "A", Name: "S", Group: s.Group, Add: []uint64{10}, Remove: []uint64{s.Replicas[0].ID}})
	do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config("T", "t.>"), Servers: []uint64{7}})
	do(t, m, KindDeleteStream, &DeleteStream{Account: "A", Name: "T"})
	do(t, m, KindRemoveServer, &RemoveServer{ID: 8})
	if r := m.Stream(Key{"A", "S"}); r.Plan == nil || r.Config.Description != "changed" || r.Config.Storage != api.FileStorage {
		t.Fatalf("%+v", r)
	}
	if got := digest(t, m.engine.Freeze()); got != want {
		t.Errorf("the records have the digest %s, want %s", got, want)
	}
}

// A member that is started again knows what is stored, and not when the last command came. What it makes of the next one
// has to be what the others make of it, also if the clock of the new leader is behind.
func TestTimesFollowFromTheRecords(t *testing.T) {
	store := memory.NewStore()
	members := []*Machine{open(t, store, "a"), open(t, store, "b")}
	apply := func(stamp int64, kind Kind, command any) {
		for _, m := range members {
			at := m.Applied()
			at.Index++
			if _, err := m.Apply(at, stamp, [][]byte{Encode(kind, command)}); err != nil {
				t.Fatal(err)
			}
		}
	}
	apply(5000, KindCreateStream, &CreateStream{Account: "A", Config: config("S", "s.>"), Servers: []uint64{7}})
	apply(9000, KindDeleteStream, &DeleteStream{Account: "A", Name: "S"})
	again, err := New(members[1].engine, replica.Entry{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	members[1] = again
	apply(6000, KindCreateStream, &CreateStream{Account: "A", Config: config("T", "t.>"), Servers: []uint64{7}})
	apply(4000, KindJoinServer, &JoinServer{Server: Server{ID: 7, Name: "n1"}})
	if a, b := digest(t, members[0].engine.Freeze()), digest(t, members[1].engine.Freeze()); a != b {
		t.Errorf("%+v and, started again, %+v", members[0].Stream(Key{"A", "T"}), members[1].Stream(Key{"A", "T"}))
	}
	if s, j := members[0].Stream(Key{"A", "T"}), members[0].Server(7); s.Created != 6000 || j.Joined != 6001 {
		t.Errorf("created at %d, joined at %d", s.Created, j.Joined)
	}
}
