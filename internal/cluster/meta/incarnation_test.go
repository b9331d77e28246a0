package meta

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// Each machine stands for the same meta group, restored to the same point.
func TestIncarnationsAreNotReissued(t *testing.T) {
	groups := make(map[uint64]bool)
	var last uint64
	unique := func(s *Stream) {
		t.Helper()
		if groups[s.Group] || s.Incarnation() != s.Group || s.Group <= last {
			t.Fatalf("group %d, incarnation %d, after %v", s.Group, s.Incarnation(), groups)
		}
		groups[s.Group], last = true, s.Group
	}
	cfg := config("S", "s")
	cfg.Storage = api.MemoryStorage
	for seed := range uint64(20) {
		m := open(t, memory.NewStore(), "m")
		last = 0
		for round := range uint64(2) { // Ids increase although seeds do not.
			s := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: cfg, Servers: []uint64{7}, Seed: 1000 - 100*round + seed}).Stream
			unique(s)
			if s.IssuedAt() != m.Issued()-1 {
				t.Errorf("issued at %d of %d", s.IssuedAt(), m.Issued())
			}
			unique(do(t, m, KindRefound, &Refound{Account: "A", Name: "S", Group: s.Group, Epoch: s.Epoch}).Stream)
			do(t, m, KindDeleteStream, &DeleteStream{Account: "A", Name: "S"})
		}
	}
	old := do(t, open(t, memory.NewStore(), "m"), KindCreateStream, &CreateStream{Account: "A", Config: cfg, Servers: []uint64{7}}).Stream
	if old.Group != firstIssued+1 || old.Incarnation() != 0 {
		t.Errorf("a command without a seed gives group %d", old.Group)
	}
}
