package meta

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// Released servers scan every stream, and the index must produce the same results and timestamps.
func TestIndexEqualsScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	pick := func(of ...string) string { return of[r.IntN(len(of))] }
	pattern := func() string {
		return pick("a", "b", "c", "d", "e", "*", ">", "") + pick("", ".a", ".b", ".*", ".>", ".a.b", ".*.>", ".")
	}
	m := open(t, memory.NewStore(), "m")
	for range 5000 {
		account, c := pick("A", "B"), config(pick("p", "q", "r", "s"), pattern(), pattern())
		c.MaxBytes, c.Replicas = r.Int64N(9)-1, 1+r.IntN(3)
		c.Storage = []api.StorageKind{api.FileStorage, api.MemoryStorage}[r.IntN(2)]
		if r.IntN(3) == 0 {
			c.Subjects, c.Mirror = nil, &api.StreamSource{Name: pick("p", "q")}
		}
		compareWithScan(t, m, account, &c)
		compareLists(t, m, Key{account, c.Name})
		servers := []uint64{1 + r.Uint64N(2), 3, 4}
		switch s, n := m.Stream(Key{account, c.Name}), r.IntN(10); {
		case s == nil:
			do(t, m, KindCreateStream, &CreateStream{Account: account, Config: c, Servers: servers[:c.Replicas]})
		case n == 0:
			if err := m.load(); err != nil {
				t.Fatal(err)
			}
		case n < 4:
			do(t, m, KindDeleteStream, &DeleteStream{Account: account, Name: c.Name})
		case n < 7:
			do(t, m, KindUpdateStream, &UpdateStream{Account: account, Config: c, Servers: servers})
		case n < 8:
			do(t, m, KindPlanDone, &PlanDone{Account: account, Name: c.Name, Group: s.Group, Epoch: s.Epoch})
		default:
			do(t, m, KindReplicaLost, &ReplicaLost{Account: account, Name: c.Name, Group: s.Group, Replica: s.Replicas[r.IntN(len(s.Replicas))].ID})
		}
	}
}

func compareLists(t *testing.T, m *Machine, origin Key) {
	t.Helper()
	var all, own, mirrors []*Stream
	for _, k := range slices.SortedFunc(maps.Keys(m.mu.streams), Key.compare) {
		s := m.mu.streams[k]
		all = append(all, s)
		if k.Account != origin.Account {
			continue
		}
		own = append(own, s)
		if s.Config.Mirror != nil && s.Config.Mirror.Name == origin.Name {
			mirrors = append(mirrors, s)
		}
	}
	if !slices.Equal(m.Streams(""), all) || !slices.Equal(m.Streams(origin.Account), own) || !slices.Equal(m.Mirrors(origin), mirrors) {
		t.Fatalf("the index lists other streams than a scan for %v", origin)
	}
}

func compareWithScan(t *testing.T, m *Machine, account string, c *api.StreamConfig) {
	t.Helper()
	var got, want struct {
		streams        int
		reserved, time int64
		overlap        bool
	}
	got.streams, got.reserved, got.overlap = m.others(account, c, nil)
	got.time, want.time = m.time(), m.stamp
	excess := m.Load()
	for _, s := range m.Streams("") {
		want.time = max(want.time, s.Created+1)
		excess[s.Replicas[0].Server]--
		for _, r := range s.Members() {
			excess[r.Server]--
		}
		if s.Account != account || s.Config.Name == c.Name {
			continue
		}
		want.streams++
		want.overlap = want.overlap || api.SubjectsOverlap(s.Config.Subjects, c.Subjects)
		if s.Config.Storage == c.Storage {
			want.reserved += max(0, s.Config.MaxBytes)
		}
	}
	maps.DeleteFunc(excess, func(_ uint64, n int) bool { return n == 0 })
	if got != want || len(excess) > 0 {
		t.Fatalf("%s %v: %+v, want %+v; excess load %v", c.Name, c.Subjects, got, want, excess)
	}
}
