package delivery

import (
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// overtakenBytes is how much must have been written since a view was frozen for it to be worth expiring.
const overtakenBytes = 1 << 20

// ExpireOvertakenViews expires the frozen views that keep overwritten values of memory streams. It is for a server that is
// near its memory limit. Their watchers skip to the newest value of each key, so the views of those that are still
// reading expire only if all is set. A listing stays complete; see Consumer.giveUpView.
func (s *Service) ExpireOvertakenViews(all bool) {
	s.mu.RLock()
	sets := slices.Collect(maps.Values(s.sets))
	s.mu.RUnlock()
	for _, set := range sets {
		now := set.sched.clock.now()
		for _, c := range set.overtakenViews(now, all) {
			c.giveUpView(now, false)
		}
	}
}

func (s *Set) overtakenViews(now int64, all bool) (owners []*Consumer) {
	m := s.group.Machine()
	if m == nil || s.tracking.storage != api.MemoryStorage {
		return nil
	}
	written, b := int64(m.WrittenBytes()), s.sched.views.of(api.MemoryStorage)
	b.mu.Lock()
	defer b.mu.Unlock()
	for v := s.newestView; v != nil; v = v.older {
		if written-v.written > overtakenBytes && (all || now-v.active.Load() >= int64(viewStall)) {
			owners = append(owners, v.owner)
		}
	}
	return owners
}

// packRetry is the pause after a listing could not be packed.
const packRetry = 10 * time.Second

// packing is the state of a listing whose view must go. Consumer.mu guards it.
type packing struct {
	due       bool
	forced    bool // the view expires if it cannot be packed
	notBefore int64
	bytes     int64 // counted in Service.packed
}

// giveUpView makes the consumer release its frozen view in its next turn. A listing packs its remaining keys instead. If
// there is no room for them, it keeps the view unless forced is set, because it could otherwise end early.
func (c *Consumer) giveUpView(now int64, forced bool) {
	c.locked(func() {
		if p := &c.packing; c.machine.Lists() {
			p.due, p.forced = forced || p.due || now >= p.notBefore, p.forced || forced
		} else {
			c.machine.ExpireFirstView(now)
		}
	})
	c.wake()
}

// packListing runs at the start of a turn. c.mu is held.
func (c *Consumer) packListing(t *consumer.Turn) {
	p, all := &c.packing, c.set.svc.packed
	p.due = false
	if c.machine.Lists() {
		bytes, _ := c.machine.PackListing(t.Reader, int(all.Free()))
		p.bytes, p.notBefore = int64(bytes), t.Now+int64(packRetry)
		all.Add(p.bytes)
	}
	if p.forced {
		c.machine.ExpireFirstView(t.Now)
	}
}

// settlePacked ends the charge for a packed listing once it is delivered. c.mu is held.
func (c *Consumer) settlePacked() {
	if p := &c.packing; p.bytes > 0 && (c.closed || !c.machine.Packed()) {
		c.set.svc.packed.Add(-p.bytes)
		p.bytes = 0
	}
}
