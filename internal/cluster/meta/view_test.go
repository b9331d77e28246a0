package meta

import (
	"testing"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// Peer connections look up servers for every Raft message of the meta group, so a long command must not block that.
func TestServersAreReadableWhileACommandIsApplied(t *testing.T) {
	engine, err := memory.NewStore().Open("meta", storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	m, err := New(engine, replica.Entry{Index: 1, Term: 1}, []Server{{ID: 2, Name: "b"}, {ID: 1, Name: "a"}})
	if err != nil {
		t.Fatal(err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if all := m.Servers(); len(all) != 2 || all[0].Name != "a" || m.Server(2) != all[1] {
		t.Errorf("the servers are %v", all)
	}
}

// Shards look up streams after applying entries, so a long command must not block that either.
func TestStreamsAreReadableWhileACommandIsApplied(t *testing.T) {
	m := open(t, memory.NewStore(), "m")
	for _, name := range []string{"kept", "deleted"} {
		do(t, m, KindCreateStream, &CreateStream{Account: "A", Config: config(name, name), Servers: []uint64{7}})
	}
	do(t, m, KindDeleteStream, &DeleteStream{Account: "A", Name: "deleted"})
	m.mu.Lock()
	defer m.mu.Unlock()
	kept := Key{"A", "kept"}
	if s := m.Stream(kept); s == nil || s != m.mu.streams[kept] || m.Stream(Key{"A", "deleted"}) != nil || m.Issued() != m.next {
		t.Errorf("stream %v, deleted stream %v, issued %d of %d", s, m.Stream(Key{"A", "deleted"}), m.Issued(), m.next)
	}
}
