package clusters

import (
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simnet"
)

// A server that cannot reach the meta leader may still lead a bucket. It must not remove replicas that were added
// without its knowledge, or writes would be acknowledged with too few copies.
func TestLeaderBehindMetaKeepsMembers(t *testing.T) {
	for seed, led := uint64(1), false; !led && !t.Failed(); seed++ {
		if seed > 40 {
			t.Fatal("the server that is behind never keeps the lead")
		}
		script(t, seed, 5, func(t *testing.T, w *world) { led = leadBehindMeta(t, w) })
	}
}

// leadBehindMeta reports whether the scenario occurred. It may not, because a leader that misses a member can transfer
// leadership.
func leadBehindMeta(t *testing.T, w *world) bool {
	b := &bucket{Bucket: kv.Bucket{Name: "b", History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
	stream := kv.StreamName(b.Name)
	ask := func(h *host, name string, body any) {
		w.within(healTime, name, func() error {
			_, err := h.call(name, body)
			return err
		})
	}
	find := func(f func(*host) bool) *host { return w.hosts[slices.IndexFunc(w.hosts, f)] }
	leadsMeta := func(h *host) bool { return h.open().cluster.RaftStates("")[0].Status.Leading }
	lead := func(h *host) bool {
		if old := w.leader(b); old != nil && old != h {
			_, _ = old.call("STREAM.LEADER.STEPDOWN."+stream, map[string]any{"placement": map[string]any{"preferred": h.name}})
			time.Sleep(2 * time.Second)
		}
		return h.leads(b)
	}
	ask(w.hosts[0], "STREAM.CREATE."+stream, b.StreamConfig())
	time.Sleep(5 * time.Second)
	behind := find(func(h *host) bool { return h.holds(b) && !leadsMeta(h) })
	current := find(func(h *host) bool { return h.holds(b) && !leadsMeta(h) && h != behind })
	lead(current)
	w.wire.Change(find(leadsMeta).address, behind.address, func(l *simnet.Link) { l.Cut = true })
	b.Replicas = 5
	ask(current, "STREAM.UPDATE."+stream, b.StreamConfig())
	grown := func() bool {
		st, _ := current.stream(b).ReplicaStatus()
		return len(st.Conf.GetVoters()) == b.Replicas
	}
	// After a few seconds, the meta group moves its leader to a server that reaches all others, so there is no time to lose.
	for end := time.Now().Add(5 * time.Second); !grown() && time.Now().Before(end); {
		time.Sleep(20 * time.Millisecond)
	}
	if !grown() || !lead(behind) || behind.stream(b).Config().Replicas == b.Replicas {
		return false
	}
	if !grown() {
		t.Errorf("the bucket is to have %d replicas, and has %s", b.Replicas, w.membership(b))
	}
	return true
}
