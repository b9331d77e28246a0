package meta

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// The replica on server 1 is being moved to server 4.
func TestStrandedStreamBeginsAnew(t *testing.T) {
	for _, tc := range []struct {
		name                                      string
		storage                                   api.StorageKind
		firstRemoved, firstLost, secondLost, anew bool
	}{
		{"removed and lost", api.MemoryStorage, true, false, true, true},
		{"both lost", api.MemoryStorage, false, true, true, true},
		{"only the first", api.MemoryStorage, true, true, false, false},
		{"only the second", api.MemoryStorage, false, false, true, false},
		{"on disk", api.FileStorage, true, false, true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			m := open(t, memory.NewStore(), "m")
			for id := range uint64(4) {
				do(t, m, KindJoinServer, &JoinServer{Server: Server{ID: id + 1, Name: fmt.Sprint("n", id)}})
			}
			c := config("s", "s.>")
			c.Replicas, c.Storage = 3, tc.storage
			was := do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: c, Servers: []uint64{1, 2, 3}}).Stream
			do(t, m, KindChangeReplicas, &ChangeReplicas{Account: "A", Name: "s", Group: was.Group, Add: []uint64{4}, Remove: []uint64{was.Replicas[0].ID}})
			if tc.firstRemoved {
				do(t, m, KindRemoveServer, &RemoveServer{ID: 1})
			}
			if tc.secondLost {
				do(t, m, KindReplicaLost, &ReplicaLost{Account: "A", Name: "s", Group: was.Group, Replica: was.Replicas[1].ID})
			}
			var lost uint64
			if tc.firstLost {
				lost = was.Replicas[0].ID
			}
			if !tc.firstLost && m.Stranded(m.Stream(Key{"A", "s"}), 0, func(uint64) bool { return true }) != nil {
				t.Error("emptied while a majority of its replicas is running")
			}
			reports := m.Stranded(m.Stream(Key{"A", "s"}), lost, func(id uint64) bool { return id != 1 })
			if (len(reports) > 0) != tc.anew {
				t.Fatalf("%d reports", len(reports))
			}
			for _, r := range reports {
				do(t, m, KindReplicaLost, r)
			}
			s := m.Stream(Key{"A", "s"})
			if tc.anew && (s.Group == was.Group || !slices.Equal(slices.Sorted(slices.Values(servers(s))), []uint64{2, 3, 4})) {
				t.Errorf("%+v", s)
			}
		})
	}
}
