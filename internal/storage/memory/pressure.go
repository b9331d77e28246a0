package memory

import (
	"sync"
	"sync/atomic"
)

// Pressure says how near the process is to its memory limit.
type Pressure int32

// Under pressure, an engine spends CPU time to keep little garbage.
const (
	Relaxed   Pressure = iota
	Tight              // garbage is freed early
	Exhausted          // the owner should also refuse writes that add garbage; see Engine.Overfull
)

const (
	// Under pressure, chunks are emptied while the dead bytes exceed 1/tightShare of the live ones, and a chunk qualifies
	// if that share of it is dead. A commit must therefore empty more than tightShare bytes for each that it adds.
	tightShare           = 8
	emptiedPerGrownTight = 12

	// An engine is overfull only beyond 1/overfullShare of dead bytes, which the above can reach, and only if it is large
	// enough to matter.
	overfullShare    = 6
	overfullBytesMin = 1 << 20

	// Emptying a chunk frees nothing while a frozen view has it, and adds a copy of its live records. So the early freeing
	// pauses once the engine has allocated pinnedBytesMax since it made a view that is still open.
	pinnedBytesMax = 4 << 20
)

// gauge is what other goroutines may know about an engine's use of memory.
type gauge struct {
	measure    func() Pressure // nil if there is no limit
	pressure   atomic.Int32    // at the last measurement
	live, dead atomic.Int64    // bytes of records
	allocated  atomic.Int64    // bytes of all chunks ever

	mu   sync.Mutex
	pins map[*pin]bool
}

// pin is an open view.
type pin struct{ allocated int64 }

func (g *gauge) pin() *pin {
	p := &pin{g.allocated.Load()}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.pins == nil {
		g.pins = make(map[*pin]bool)
	}
	g.pins[p] = true
	return p
}

func (g *gauge) unpin(p *pin) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.pins, p)
}

// pinned reports whether an open view may keep more than pinnedBytesMax of dropped chunks.
func (g *gauge) pinned() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for p := range g.pins { // order: any one decides
		if g.allocated.Load()-p.allocated > pinnedBytesMax {
			return true
		}
	}
	return false
}

// tight measures the pressure, and reports whether garbage should be freed early.
func (g *gauge) tight() bool {
	if g.measure == nil {
		return false
	}
	p := g.measure()
	g.pressure.Store(int32(p))
	return p != Relaxed && !g.pinned()
}

func (g *gauge) publish(h *head) {
	g.live.Store(h.live)
	g.dead.Store(h.filled - h.live)
}

// Overfull reports whether the memory is exhausted while this engine holds garbage that it has yet to free, or that a view
// keeps. Even writes that only replace a message should then be refused. Any goroutine may call it.
func (e *Engine) Overfull() bool {
	g := &e.gauge
	if Pressure(g.pressure.Load()) != Exhausted {
		return false
	}
	live := g.live.Load()
	return live > overfullBytesMin && (g.dead.Load() > live/overfullShare+capacitySlack || g.pinned())
}
