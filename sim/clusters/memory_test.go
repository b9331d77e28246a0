package clusters

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/test/effort"
)

// Regression seeds: an in-memory bucket stayed unavailable when the meta group only counted its lost replicas.
func TestStrandings(t *testing.T) {
	effort.Long(t)
	defer func(faults string, n int, d time.Duration) { *only, *servers, *span = faults, n, d }(*only, *servers, *span)
	*only, *servers, *span = "strandings", 5, time.Minute
	for _, seed := range []uint64{5000602, 5000603, 5000604} {
		simulate(t, seed)
	}
}

// strand changes the replicas of the bucket in memory, perhaps again before that is done, and restarts several servers at one of the steps.
func (a *actor) strand() {
	b := a.w.buckets[slices.IndexFunc(a.w.buckets, func(b *bucket) bool { return b.Engine == "memory" })]
	for range 1 + a.random.IntN(2) {
		a.replan(b)
		a.w.awaitSteps(b, a.random.IntN(8))
	}
	some := a.random.Perm(len(a.w.hosts))[:len(a.w.hosts)/2+a.random.IntN(2)]
	a.w.note("%d servers lose their memory at %s", len(some), a.w.membership(b))
	group, kept := a.w.groupOf(b), true
	for _, i := range some {
		kept = kept && a.w.keepsQuorum(b, a.w.hosts[i])
		a.w.note("kill %s", a.w.hosts[i].name)
		a.w.hosts[i].kill()
	}
	for _, i := range some {
		a.pause(2 * time.Second)
		a.w.hosts[i].start()
	}
	if *only != a.name {
		a.pause(10 * time.Second)
		return
	}
	// Without other faults, check after each round, because the next one might revive a stopped bucket.
	c := &client{w: a.w, home: a.host(), name: fmt.Sprint(a.name, time.Since(a.w.begun).Milliseconds()), random: a.random} // Values must be unique.
	time.Sleep(2 * time.Second)
	if a.w.within(healTime, b.Name+" answers after restarts", func() error { return c.usable(b) }) && kept && a.w.groupOf(b) != group {
		a.w.violated(fmt.Errorf("%s was emptied though it had a quorum", b.Name))
	}
}

// groupOf is the latest group of a bucket that a server knows.
func (w *world) groupOf(b *bucket) (group uint64) {
	for _, h := range w.hosts {
		if s := h.stream(b); s != nil {
			group = max(group, s.Assignment().Group)
		}
	}
	return group
}

// replan asks for some change of a bucket's replicas. It may be refused.
func (a *actor) replan(b *bucket) {
	config := b.StreamConfig()
	var what string
	request, body := "STREAM.UPDATE.", any(&config)
	switch n := a.random.IntN(4); {
	case n == 0 && len(a.w.hosts) > 3:
		name := a.host().name
		what, request, body = "leave "+name, "STREAM.PEER.REMOVE.", map[string]any{"peer": name}
	case n == 1 && len(a.w.hosts) > 3:
		config.Placement = &api.Placement{Tags: []string{[]string{"low", "high"}[a.random.IntN(2)]}}
		what = fmt.Sprint("be on servers with the tags ", config.Placement.Tags)
	default:
		config.Replicas = min(1+a.random.IntN(len(a.w.hosts)+2), len(a.w.hosts))
		what = fmt.Sprintf("have %d replicas", config.Replicas)
	}
	_, err := a.host().call(request+kv.StreamName(b.Name), body)
	a.w.note("%s is to %s: %v", b.Name, what, err)
}

// forget is called before a server loses its memory.
func (w *world) forget(h *host) {
	for _, b := range w.buckets {
		if b.Engine == "memory" && !w.keepsQuorum(b, h) && !b.excused.Swap(true) {
			w.note("%s may lose what it holds with %s: %s", b.Name, h.name, w.membership(b))
		}
	}
}

// keepsQuorum reports whether the replicas that have a state, without the one on a server, are a quorum of the latest membership that
// they know, and of any that a leader may have proposed.
func (w *world) keepsQuorum(b *bucket, without *host) bool {
	var whole []uint64
	var latest replica.Status
	var planned []*meta.Stream
	for _, h := range w.hosts {
		p, s := h.open(), h.stream(b)
		if p == nil || s == nil {
			continue
		}
		a := s.Assignment()
		if a.Plan != nil {
			planned = append(planned, a)
		}
		if st := p.state(s); st != nil && !st.Lacking && st.Status.Stopped == nil && h != without {
			on, _ := a.On(p.cluster.ServerID())
			whole = append(whole, on.ID)
			if st.Status.Applied > latest.Applied {
				latest = st.Status
			}
		}
	}
	sets := [][]uint64{latest.Conf.GetVoters()}
	if outgoing := latest.Conf.GetVotersOutgoing(); len(outgoing) > 0 {
		sets = append(sets, outgoing)
	}
	for _, a := range planned {
		sets = append(append(sets, a.Target()), a.Plan.Earlier...)
	}
	return !slices.ContainsFunc(sets, func(voters []uint64) bool {
		gone := slices.DeleteFunc(slices.Clone(voters), func(id uint64) bool { return slices.Contains(whole, id) })
		return 2*len(gone) >= len(voters)
	})
}
