package delivery

import (
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// A consumer that is current works under the stream's read lock, and is notified of each change as it is applied. Work
// that grows with the stream would stall all writes there: counting at a start, searching far back, recounting after a
// snapshot. For such work the consumer detaches. It reads a frozen view while the stream's changes queue up, and then
// replays them as one change (ADR 54).

const (
	replayLockedMax = 4096 // events that are replayed under the stream's lock
	replayRoundsMax = 8    // attempts to get below that, in case writes are as fast as the replay
)

// backlog holds the changes that a detached consumer has not seen. Observer callbacks append to it under the stream's
// write lock, and the holder of Consumer.busy takes it under the read lock.
type backlog struct {
	replaced []replacement // they precede events and purges
	events   []stream.Event
	purges   []string
}

// replacement is a snapshot that has replaced the stream's state.
type replacement struct {
	before []stream.Event
	view   *stream.FrozenView
}

func (b *backlog) release() {
	for _, r := range b.replaced {
		r.view.Release()
	}
}

// detach starts to queue the stream's changes. It returns the current state, and the changes up to it that were queued
// already. The caller holds c.busy and the stream's lock, and must pass the results to runDetached.
func (c *Consumer) detach() (*stream.FrozenView, backlog) {
	missed := c.backlog
	c.backlog = backlog{}
	c.detached.Store(true)
	return c.source.FreezeView(), missed
}

// runDetached calls fn with the results of detach, and then attaches the consumer again. c.busy is held.
func (c *Consumer) runDetached(view *stream.FrozenView, missed backlog, fn func(*stream.FrozenView)) {
	defer c.attach()
	defer view.Release()
	c.replay(view, missed)
	fn(view)
}

// frozen calls fn with a frozen view of the stream's current state, up to which the state machine has seen all changes.
// If refilter is set, the consumer observes the given filters from that state on. It returns the stream's read error.
func (c *Consumer) frozen(refilter bool, filters []string, fn func(*stream.FrozenView)) error {
	c.busy.Lock()
	defer c.unbusy()
	var view *stream.FrozenView
	var missed backlog
	detach := func(storage.Reader) { view, missed = c.detach() }
	if refilter {
		_ = c.source.Observe(c, filters, detach) // The error is sticky, and returned below.
	} else {
		_ = c.source.View(detach)
	}
	c.runDetached(view, missed, fn)
	return c.source.Err()
}

// attach replays the queued changes until the consumer is current. c.busy is held.
func (c *Consumer) attach() {
	for round := 0; c.detached.Load(); round++ {
		var view *stream.FrozenView
		var missed backlog
		_ = c.source.View(func(r storage.Reader) { // The next turn reports a read error.
			if len(c.backlog.replaced) > 0 || len(c.backlog.events) > replayLockedMax && round < replayRoundsMax {
				view, missed = c.detach()
				return
			}
			c.replay(r, c.backlog)
			c.backlog = backlog{}
			c.detached.Store(false)
		})
		if view != nil {
			c.replay(view, missed)
			view.Release()
		}
	}
}

// replay passes queued changes to the state machine. r is the state after them.
func (c *Consumer) replay(r storage.Reader, b backlog) {
	defer b.release()
	if len(b.replaced)+len(b.events)+len(b.purges) == 0 {
		return
	}
	c.locked(func() {
		if c.closed || c.machine == nil {
			return
		}
		for _, snapshot := range b.replaced {
			for _, e := range snapshot.before { // The recount covers removals.
				if !e.Removed && !e.Withdrawn {
					c.machine.Stored(e.Seq)
				}
			}
			c.machine.Recount(snapshot.view)
		}
		c.notify(r, b.events)
		for _, filter := range b.purges {
			c.machine.Purged(r, filter)
		}
	})
	c.owed.Store(true)
}

// makeCurrent takes c.busy and passes every applied change to the state machine. The caller must call unbusy.
func (c *Consumer) makeCurrent() {
	c.busy.Lock()
	c.attach()
}

// unbusy releases c.busy, and wakes the consumer if it has missed a turn meanwhile.
func (c *Consumer) unbusy() {
	c.busy.Unlock()
	if c.owed.Load() && c.owed.Swap(false) {
		c.wake()
	}
}

// turn runs the state machine for one turn, and leaves the outcome in w.
func (c *Consumer) turn(w *worker) {
	if !c.busy.TryLock() { // Neither a shard nor a worker waits for another goroutine's search.
		c.owed.Store(true)
		if !c.busy.TryLock() {
			return
		}
	}
	defer c.unbusy()
	_ = c.source.View(w.view) // The turn reports read errors itself.
	if view, missed := w.frozen, w.missed; view != nil {
		w.frozen, w.missed = nil, backlog{}
		c.runDetached(view, missed, func(view *stream.FrozenView) {
			w.turn.Reader = view
			w.result, _ = c.step(&w.turn, false)
		})
	}
}

// beginTurn is the part of a turn that runs under the stream's lock, which is all of a brief one.
func (c *Consumer) beginTurn(w *worker, r storage.Reader) {
	if c.removals != nil {
		c.removals.Collect()
	}
	var done bool
	w.turn.Reader = r
	if !c.detached.Load() {
		w.result, done = c.step(&w.turn, true)
	}
	switch {
	case done:
	case w.inline:
		c.owed.Store(true)
	default:
		w.frozen, w.missed = c.detach()
	}
}

// unobserve ends the consumer's registration with the stream, and drops the queued changes.
func (c *Consumer) unobserve() {
	c.busy.Lock()
	defer c.busy.Unlock()
	c.source.Unobserve(c)
	c.backlog.release()
	c.backlog = backlog{}
	c.detached.Store(false)
}
