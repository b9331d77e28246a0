package groups

import (
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
)

const timedStep = 2 * time.Millisecond

// timedWorld drives a world in steps of a few milliseconds. Each server ticks in its own phase, and each link has its own
// delay. Like TCP, a blocked link delivers its packets later and in order.
type timedWorld struct {
	*world
	ticked  map[uint64]time.Duration // when each node last ticked
	delay   map[[2]uint64]time.Duration
	transit []timedPacket
	blocked func(packet) bool // may be nil
}

type timedPacket struct {
	packet
	due time.Duration
}

// newTimedWorld returns a group with a leader.
func newTimedWorld(t *testing.T, seed uint64, size int, delayMax time.Duration) *timedWorld {
	w := &timedWorld{world: newWorldOf(t, 2*seed, "", uint64(size)), ticked: map[uint64]time.Duration{}, delay: map[[2]uint64]time.Duration{}}
	w.leasing.rates = map[uint64]float64{}
	for _, n := range w.nodes {
		w.ticked[n.id] = -w.upTo(replica.TickInterval)
		w.leasing.rates[n.id] = []float64{1, 1.1}[w.rng.IntN(2)]
		for _, to := range w.nodes {
			w.delay[[2]uint64{n.id, to.id}] = w.upTo(delayMax)
		}
	}
	w.withLeases()
	w.await("a leader", func() bool { return w.leading(nil) != nil })
	w.run(time.Second, nil)
	return w
}

func (w *timedWorld) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rng.Int64N(int64(d)))
}

func (w *timedWorld) step() {
	w.now++
	w.leasing.elapsed += timedStep
	now := w.leasing.elapsed
	for _, n := range w.nodes { // A process that resumes ticks before it reads.
		if late := now - w.ticked[n.id]; late >= replica.TickInterval && !n.isPaused() {
			before := n.shard.Ticks()
			w.ticked[n.id] = now
			n.shard.Advance(late)
			if n.shard.Ticks()/replica.LivenessTicks > before/replica.LivenessTicks {
				n.beat()
			}
		}
	}
	for _, p := range w.net {
		w.transit = append(w.transit, timedPacket{p, now + w.delay[[2]uint64{p.from.id, p.to}]})
	}
	w.net = nil
	w.transit = slices.DeleteFunc(w.transit, func(p timedPacket) bool {
		if p.due > now || w.nodes[p.to-1].isPaused() || w.blocked != nil && w.blocked(p.packet) {
			return false
		}
		w.net = append(w.net, p.packet)
		w.deliver(len(w.net)-1, false)
		return true
	})
	w.turn()
	for _, n := range w.nodes {
		n.sync()
	}
}

// run takes steps for a time, and calls each, if it is not nil, before every step.
func (w *timedWorld) run(d time.Duration, each func()) {
	for range d / timedStep {
		if each != nil {
			each()
		}
		w.step()
	}
}

func (w *timedWorld) await(what string, cond func() bool) time.Duration {
	began := w.leasing.elapsed
	for ; !cond(); w.step() {
		if w.leasing.elapsed-began > 20*time.Second {
			w.t.Fatalf("seed %d: timed out waiting for %s", w.seed/2, what)
		}
	}
	return w.leasing.elapsed - began
}

// write sometimes proposes a command to every member that believes that it leads.
func (w *timedWorld) write() {
	for _, n := range w.nodes {
		if n.rep.Status().Leading && w.rng.IntN(3) == 0 {
			w.propose(n)
		}
	}
}

func around(n *node) func(packet) bool {
	return func(p packet) bool { return p.from == n || p.to == n.id }
}

// vanish cuts the leader off for good, and returns the time until another one has acknowledged a write.
func (w *timedWorld) vanish(quiesced bool) time.Duration {
	if quiesced {
		w.await("quiescence", func() bool {
			return !slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.rep.Status().Quiesced })
		})
		w.run(w.upTo(time.Second), nil)
	} else {
		w.run(w.upTo(300*time.Millisecond), w.write) // The followers' logs differ afterwards.
	}
	old, began := w.leading(nil), w.leasing.elapsed
	w.blocked = around(old)
	w.run(w.upTo(time.Second), nil)
	w.read(w.nodes[int(old.id)%len(w.nodes)]) // A request wakes one follower before the others.
	w.await("a new leader", func() bool { return w.leading(old) != nil })
	acked := len(w.acked)
	w.propose(w.leading(old))
	w.await("an acknowledgement", func() bool { return len(w.acked) > acked })
	return w.leasing.elapsed - began
}

func TestVanishedLeaderIsReplacedInTurn(t *testing.T) {
	for _, size := range []int{3, 5} {
		for _, quiesced := range []bool{false, true} {
			var all []time.Duration
			for _, seed := range chosen() {
				all = append(all, newTimedWorld(t, seed, size, 5*time.Millisecond).vanish(quiesced))
			}
			slices.Sort(all)
			median, longest := all[len(all)/2], all[len(all)-1]
			t.Logf("%d replicas, quiesced %t: median %s, longest %s", size, quiesced, median, longest)
			if median > 1400*time.Millisecond || longest > 1600*time.Millisecond {
				t.Error("want a median of at most 1.4 s, and at most 1.6 s")
			}
		}
	}
}

// The leader is alive, and every member keeps reading under its lease. readKey reports a stale read.
func TestSilentLeaderBreaksNoReadLease(t *testing.T) {
	var local uint64
	early := 0
	for _, seed := range chosen() {
		size := 3 + 2*int(seed%2)
		w := newTimedWorld(t, seed, size, []time.Duration{5, 5, 65}[seed%3]*time.Millisecond)
		use := func() {
			if w.now%20 == 0 {
				w.readEverywhere()
				w.write()
			}
		}
		for _, pause := range []bool{false, true} {
			w.await("a leader", func() bool { return w.leading(nil) != nil })
			w.run(time.Second, use)
			old, silence := w.leading(nil), 800*time.Millisecond+w.upTo(1200*time.Millisecond)
			if old == nil {
				t.Fatalf("seed %d: a healthy group has lost its leader", seed)
			}
			if pause {
				w.leasing.paused[old.id] = w.leasing.elapsed + silence
			} else {
				w.blocked = around(old)
			}
			w.run(silence, use)
			if w.leading(old) != nil && silence < 1400*time.Millisecond {
				early++
			}
			w.blocked = nil
			w.run(time.Second, use)
		}
		w.await("agreement", w.converged)
		w.judge()
		local += w.leasing.stats.LocalReads.Load()
	}
	t.Logf("%d reads under a lease; %d leaders were replaced before Raft's timeout", local, early)
	if *seedFlag == 0 && (local == 0 || early == 0) {
		t.Error("the runs did not combine leases with an early election")
	}
}

func TestFollowersKeepHealthyLeader(t *testing.T) {
	const belowTimeout = 1200 * time.Millisecond // Raft's own timeout is at least 1.5 s after the last heartbeat.
	for name, fault := range map[string]func(w *timedWorld, leader *node, followers []*node){
		"a minority cannot reach the leader": func(w *timedWorld, leader *node, followers []*node) {
			w.blocked = func(p packet) bool {
				return around(leader)(p) && slices.ContainsFunc(followers[:len(followers)/2], func(n *node) bool { return around(n)(p) })
			}
			w.run(8*time.Second, nil)
			w.blocked = nil
			w.run(time.Second, nil)
		},
		"the followers read nothing": func(w *timedWorld, leader *node, _ []*node) {
			w.blocked = func(p packet) bool { return p.to != leader.id }
			w.run(belowTimeout, nil)
		},
		"the followers are paused": func(w *timedWorld, _ *node, followers []*node) {
			for _, n := range followers {
				w.leasing.paused[n.id] = w.leasing.elapsed + belowTimeout
			}
			w.run(belowTimeout+2*timedStep, nil)
		},
		"starved followers read only each other's messages": func(w *timedWorld, leader *node, followers []*node) {
			w.blocked = func(p packet) bool { return p.from == leader }
			for range 4 {
				for _, n := range followers {
					w.leasing.paused[n.id] = w.leasing.elapsed + belowTimeout/4
				}
				w.run(belowTimeout/4+5*timedStep, nil)
			}
		},
		"the leader's server is still heard": func(w *timedWorld, leader *node, _ []*node) {
			w.blocked = func(p packet) bool { return p.from == leader && p.m != nil }
			w.run(belowTimeout, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(8) {
				w := newTimedWorld(t, 1+seed, 3+2*int(seed%2), 5*time.Millisecond)
				leader := w.leading(nil)
				term := leader.rep.Status().Term
				check := func(when string) {
					for _, n := range w.nodes {
						if st := n.rep.Status(); st.Leader != leader.id || st.Term != term {
							t.Fatalf("seed %d, %s the fault: node %d follows %d in term %d, want %d in term %d", 1+seed, when, n.id, st.Leader, st.Term, leader.id, term)
						}
					}
				}
				fault(w, leader, slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n == leader }))
				check("at the end of")
				w.blocked = nil
				w.run(2*time.Second, w.write)
				check("after")
			}
		})
	}
}
