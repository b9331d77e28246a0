package placer

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// The trap: a cluster of which most servers seem to be gone is more likely cut off than dead, and must not
// begin to copy everything to whom it sees. And a server that was away for a moment now and then was never
// away for long.
func TestGoneServers(t *testing.T) {
	var h healer
	var all []*meta.Server
	for id := range uint64(5) {
		all = append(all, &meta.Server{ID: id})
	}
	now := time.Unix(1000, 0)
	for i, step := range []struct {
		after time.Duration // since the step before
		up    []uint64
		gone  []uint64
	}{
		{0, []uint64{0, 1, 2, 3, 4}, nil},
		{time.Minute, []uint64{0, 1, 2, 3}, nil},
		{9 * time.Minute, []uint64{0, 1, 2, 3}, nil},
		{time.Minute, []uint64{0, 1, 2, 3}, []uint64{4}},
		{time.Second, []uint64{0, 1, 2}, nil}, // Three of five are less than two of three.
		{time.Hour, []uint64{0, 1, 2}, nil},
		{time.Second, []uint64{0, 1, 2, 4}, []uint64{3}},
		{time.Second, []uint64{0, 1, 2, 3, 4}, nil},
		{time.Second, []uint64{0, 1, 2, 4}, nil},
		{9 * time.Minute, []uint64{0, 1, 2, 3, 4}, nil},
		{9 * time.Minute, []uint64{0, 1, 2, 4}, nil},
	} {
		now = now.Add(step.after)
		gone := h.gone(all, func(id uint64) bool { return slices.Contains(step.up, id) }, 10*time.Minute, now)
		if got := slices.Sorted(maps.Keys(gone)); !slices.Equal(got, step.gone) {
			t.Errorf("step %d: %v are gone, want %v", i, got, step.gone)
		}
	}
	if gone := h.gone(all, func(id uint64) bool { return id > 0 }, 0, now.Add(1000*time.Hour)); len(gone) > 0 {
		t.Errorf("gone, though never is when: %v", gone)
	}
}

// A plan may be replaced by one that wants more replicas, among them one that was to leave since its server is gone, and that is no member any more.
func TestPlansThatWaitForNobody(t *testing.T) {
	replicas := func(servers ...uint64) (all []meta.Replica) {
		for _, s := range servers {
			all = append(all, meta.Replica{ID: 100 + s, Server: s})
		}
		return all
	}
	for _, c := range []struct {
		plan meta.Plan
		want uint64
	}{
		{meta.Plan{Add: replicas(4)}, 0},
		{meta.Plan{Add: replicas(4, 8)}, 108},
		{meta.Plan{Add: replicas(4, 8), Remove: []uint64{108}}, 0},
		{meta.Plan{Add: replicas(4), Remove: []uint64{109}}, 0},
	} {
		if got := neverComes(&meta.Stream{Replicas: replicas(1, 2, 3), Plan: &c.plan}, func(id uint64) bool { return id > 7 }); got != c.want {
			t.Errorf("%+v waits for %d, not %d", c.plan, got, c.want)
		}
	}
	s := &meta.Stream{Replicas: replicas(1, 2, 9), Plan: &meta.Plan{Add: replicas(4, 5)}}
	if got := neverComes(s, func(id uint64) bool { return id == 9 }); got != 109 {
		t.Errorf("a plan that keeps a replica whose server is gone waits for %d", got)
	}
}

// Moves that wait for a server that is down, but not removed, must not use up the move slots either.
func TestStuckMovesDoNotBlockHealing(t *testing.T) {
	up := func(server uint64) bool { return server != 9 }
	stream := func(group uint64, from, to uint64) *meta.Stream {
		return &meta.Stream{Group: group, Replicas: []meta.Replica{{ID: 1, Server: from}}, Plan: &meta.Plan{Add: []meta.Replica{{ID: 2, Server: to}}}}
	}
	var h healer
	now, seen := time.Now(), make(map[planID]time.Time)
	if h.holdsSlot(stream(1, 9, 1), up, seen, now) || h.holdsSlot(stream(2, 1, 9), up, seen, now) {
		t.Error("a move from or to an unreachable server holds a slot")
	}
	if !h.holdsSlot(stream(3, 1, 2), up, seen, now) {
		t.Error("a running move holds no slot")
	}
	h.moves = seen
	if h.holdsSlot(stream(3, 1, 2), up, seen, now.Add(moveSlotFor)) {
		t.Error("a move holds its slot forever")
	}
}
