package clusters

import (
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/sim/simnet"
)

// loseDisks makes one server lose its disk several times in a row, while another has slow links and the meta group
// changes its leader. Join requests from several servers with the same name are then in flight together.
func (a *actor) loseDisks() {
	h := a.w.unlucky.Load()
	slow, other := a.two()
	if slow == h {
		slow = other
	}
	links := func(from *host, change func(*simnet.Link)) {
		for _, to := range a.w.hosts {
			if to != h && to != slow {
				a.w.wire.Change(from.address, to.address, change)
			}
		}
	}
	delay := time.Duration(300+a.random.IntN(1200)) * time.Millisecond
	a.w.note("what %s sends is late by %s", slow.name, delay)
	links(slow, func(l *simnet.Link) { l.Delay = delay })
	for range 1 + a.random.IntN(2) {
		if a.random.IntN(4) == 0 {
			_, _ = a.host().call("META.LEADER.STEPDOWN", nil) // It may fail.
		}
		for _, cut := range []bool{true, false} { // The first one can only ask the slow server.
			h.kill()
			h.replaceDisk()
			links(h, func(l *simnet.Link) { l.Cut = cut })
			h.start()
			a.w.guardPlace(h, time.Duration((0.5+1.5*a.random.Float64())*float64(delay)))
		}
	}
	a.w.guardPlace(h, 2*delay)
	a.w.note("what %s sends is on time", slow.name)
	links(slow, (*simnet.Link).Heal)
}

// guardPlace checks for a while that no earlier server of a host displaces the one that runs there. The final judge could miss
// that, since a displaced server without data joins again.
func (w *world) guardPlace(h *host, span time.Duration) {
	for end := time.Now().Add(span); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for _, witness := range w.hosts {
			own, p := h.open(), witness.open()
			if own == nil || p == nil || p.cluster.Meta() == nil {
				continue
			}
			m := p.cluster.Meta()
			s := m.Server(own.cluster.ServerID())
			// An intruder at another address may take the name of a removed server; intrude checks that case.
			displaces := func(o *meta.Server) bool { return o.Name == s.Name && o.Route == s.Route && o.Joined > s.Joined }
			if s != nil && slices.ContainsFunc(m.Servers(), displaces) {
				w.violated(fmt.Errorf("%s was displaced by a server that ran there before it", h.name))
			}
		}
	}
}
