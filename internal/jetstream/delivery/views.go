package delivery

import (
	"container/list"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// A watcher reads its initial values from a frozen view, which keeps them in memory or on disk even after they are
// overwritten. The quota no longer counts them then, so an account's views have a budget of their own. Beyond it, views
// expire early: those of stalled watchers first, and all others, oldest first, only beyond twice the budget.

const (
	// viewSlack is the garbage that a view can keep beside its messages, because engines free space in blocks.
	viewSlack = 8 << 20

	viewStall     = 2 * time.Second // without a delivery
	viewsSearched = 64              // the oldest ones, for each new view; it bounds the cost of a creation
)

// heldView is the frozen view of one consumer.
type heldView struct {
	owner   *Consumer
	size    int64 // of the stream when it was frozen
	written int64 // stream.Stream.WrittenBytes at that time

	active atomic.Int64 // when it was created or last delivered from

	// Guarded by viewBudget.mu.
	place        *list.Element // nil once it is removed
	older, newer *heldView     // of the same stream
	charge       int64
}

// hold makes a new consumer read its initial values from r, the *stream.FrozenView on which it is planned.
func (v *heldView) hold(source *stream.Stream, r storage.Reader, name string, spec *consumer.Spec, expired func(*storage.Message) bool) {
	spec.First, spec.Expired = r.(*stream.FrozenView).Keep(), expired
	storage.NameReader(spec.First, "the watcher or consumer "+strconv.Quote(name))
	v.size, v.written = int64(source.StoredBytes()), int64(source.WrittenBytes())
}

// cost estimates the bytes that the view keeps beyond the older views of its stream. Views share every message that was
// not written between them, so a fleet of watchers that start together costs one view.
func (v *heldView) cost() int64 {
	if v.older == nil {
		return v.size
	}
	return min(max(0, v.written-v.older.written), v.size+viewSlack)
}

// viewBudget counts the views of one account's streams with one kind of storage. Its lock is taken after a consumer's.
type viewBudget struct {
	mu    sync.Mutex
	views list.List // of *heldView, oldest first
	bytes int64
}

// viewBudgets are the budgets of one account.
type viewBudgets struct{ memory, file viewBudget }

func (b *viewBudgets) of(storage api.StorageKind) *viewBudget {
	if storage == api.MemoryStorage {
		return &b.memory
	}
	return &b.file
}

// add counts a new view, and removes and returns the others that must expire.
func (b *viewBudget) add(v *heldView, limit, now int64) (expired []*heldView) {
	b.mu.Lock()
	defer b.mu.Unlock()
	set := v.owner.set
	v.older, set.newestView = set.newestView, v
	if v.older != nil {
		v.older.newer = v
	}
	v.place = b.views.PushBack(v)
	b.recharge(v)
	for e, spared := b.views.Front(), 0; e != v.place && b.bytes > limit && spared < viewsSearched; {
		old := e.Value.(*heldView)
		e = e.Next()
		if b.bytes/2 <= limit && now-old.active.Load() < int64(viewStall) {
			spared++
			continue
		}
		b.unlink(old)
		expired = append(expired, old)
	}
	return expired
}

func (b *viewBudget) remove(v *heldView) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if v.place != nil {
		b.unlink(v)
	}
}

func (b *viewBudget) unlink(v *heldView) {
	b.views.Remove(v.place)
	b.bytes -= v.charge
	if v.older != nil {
		v.older.newer = v.newer
	}
	if v.newer == nil {
		v.owner.set.newestView = v.older
	} else {
		v.newer.older = v.older
		b.recharge(v.newer) // It may share messages that were charged to v.
	}
	v.place, v.older, v.newer = nil, nil, nil
}

func (b *viewBudget) recharge(v *heldView) {
	b.bytes -= v.charge
	v.charge = v.cost()
	b.bytes += v.charge
}

// chargeView counts the view of a consumer that was just created, if it still has one. Without a quota, it counts only the
// views of memory streams, for ExpireOvertakenViews.
func (c *Consumer) chargeView(v *heldView) {
	t := &c.set.tracking
	if t.allowance == nil {
		return
	}
	limit := t.allowance.ViewBytes(t.storage)
	if limit < 0 {
		if t.storage != api.MemoryStorage {
			return
		}
		limit = math.MaxInt64
	}
	var expired []*heldView
	now := c.set.sched.clock.now()
	v.active.Store(now)
	c.locked(func() {
		if !c.closed && c.machine.HoldsFirstView() {
			v.owner, c.view = c, v
			expired = c.set.sched.views.of(t.storage).add(v, limit, now)
		}
	})
	for _, old := range expired {
		old.owner.giveUpView(now, true)
	}
}

// settleView ends the charge for the consumer's view once it is released. c.mu is held.
func (c *Consumer) settleView() {
	c.settlePacked()
	if c.view != nil && (c.closed || !c.machine.HoldsFirstView()) {
		c.set.sched.views.of(c.set.tracking.storage).remove(c.view)
		c.view = nil
	}
}
