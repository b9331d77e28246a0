package delivery

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// trackedMin is how many unacknowledged deliveries each consumer may have even if its account has used up its
// allowance. A consumer that acknowledges therefore keeps making progress when another one does not.
const trackedMin = 16

// Allowance bounds the unacknowledged deliveries of one account, and the configurations of its unreplicated consumers.
// See quota.Account.
type Allowance interface {
	// DeliveriesLeft returns how many more deliveries may be unacknowledged, which can be negative.
	DeliveriesLeft(storage api.StorageKind) (left int, limited bool)
	// AddDeliveries records a change in their number.
	AddDeliveries(storage api.StorageKind, n int)
	// Invalidate requests a recount.
	Invalidate()

	// ReserveWatcherBytes adds n bytes of configurations, unless they exceed the allowance.
	ReserveWatcherBytes(storage api.StorageKind, n int64) bool
	// AddWatcherBytes records a change in their size, regardless of the allowance.
	AddWatcherBytes(storage api.StorageKind, n int64)

	// ViewBytes returns the limit on what the frozen views of watchers keep, or -1.
	ViewBytes(storage api.StorageKind) int64
}

// tracking applies the account's Allowance to the consumers of one stream. It counts the messages that they track; see
// consumer.Consumer.Tracked.
type tracking struct {
	allowance Allowance // nil: none
	storage   api.StorageKind

	replicated, unreplicated atomic.Int64 // of the consumers that run on this server
	logged                   atomic.Int64 // when a pause was last logged
}

// throttled holds the consumers that wait for their account's allowance, by stream. Its lock is taken after a consumer's.
type throttled struct {
	mu   sync.Mutex
	sets map[*Set]map[*Consumer]struct{}
}

// Tracked returns the number of unacknowledged deliveries that this server knows of. Those of replicated consumers are
// known to every replica, even while the consumers do not run.
func (s *Set) Tracked() (replicated, unreplicated int64) {
	replicated = s.tracking.replicated.Load() // Running consumers are ahead of the log.
	if m := s.group.Machine(); m != nil {
		replicated = max(replicated, m.Consumers().Tracked())
	}
	return replicated, s.tracking.unreplicated.Load()
}

// limitTracked tells the consumer's state machine how many deliveries may be unacknowledged in its next turn, given what
// is left of the account's allowance. c.mu is held.
func (c *Consumer) limitTracked() {
	limit := 0
	if t := &c.set.tracking; t.allowance != nil {
		if left, limited := t.allowance.DeliveriesLeft(t.storage); limited {
			limit = max(trackedMin, c.tracked+left)
		}
	}
	c.machine.LimitTracked(limit)
}

// chargeTracked charges the account for the change in the consumer's tracked messages. c.mu is held.
func (c *Consumer) chargeTracked() {
	if !c.acknowledged || c.closed {
		return
	}
	if t, change := &c.set.tracking, c.setTracked(c.machine.Tracked()); change != 0 && t.allowance != nil {
		t.allowance.AddDeliveries(t.storage, change)
	}
}

// setTracked updates the stream's total, and returns by how much it has changed. c.mu is held.
func (c *Consumer) setTracked(n int) (change int) {
	change, c.tracked = n-c.tracked, n
	switch {
	case change == 0:
	case c.replicated:
		c.set.tracking.replicated.Add(int64(change))
	default:
		c.set.tracking.unreplicated.Add(int64(change))
	}
	return change
}

// releaseTracked is called when the consumer ends. It leaves the account's usage to a recount, because a replicated
// consumer keeps its deliveries if it only moves to another server. c.mu is held.
func (c *Consumer) releaseTracked() {
	c.setThrottled(false)
	if t := &c.set.tracking; c.setTracked(0) != 0 && t.allowance != nil {
		t.allowance.Invalidate()
	}
}

// setThrottled records whether the consumer waits for the allowance. c.mu is held.
func (c *Consumer) setThrottled(waits bool) {
	if waits == c.throttled {
		return
	}
	c.throttled = waits
	s, all := c.set, &c.set.svc.throttled
	all.mu.Lock()
	defer all.mu.Unlock()
	if !waits {
		delete(all.sets[s], c)
		if len(all.sets[s]) == 0 {
			delete(all.sets, s)
		}
		return
	}
	if all.sets[s] == nil {
		all.sets[s] = make(map[*Consumer]struct{})
	}
	all.sets[s][c] = struct{}{}
}

// WakeThrottled resumes the paused consumers whose account is within its allowance again. It must be called
// periodically, because space may be freed on any server. A consumer's own acknowledgements resume it immediately.
func (s *Service) WakeThrottled() {
	var wake []*Consumer
	var full []*Set
	s.throttled.mu.Lock()
	for set, consumers := range s.throttled.sets { // order: each is independent
		left, limited := set.tracking.allowance.DeliveriesLeft(set.tracking.storage)
		if limited && left <= 0 {
			full = append(full, set)
		}
		for c := range consumers { // order: any of them may use the free space
			left--
			if limited && left < 0 {
				break
			}
			wake = append(wake, c)
		}
	}
	s.throttled.mu.Unlock()
	for _, c := range wake {
		c.wake()
	}
	for _, set := range full {
		if now, last := s.clock.now(), &set.tracking.logged; now-last.Load() > int64(time.Minute) {
			last.Store(now)
			s.opts.Logger.Warn("Too many unacknowledged deliveries in the account; consumers are paused until clients acknowledge",
				"account", set.group.Account(), "stream", set.group.Name())
		}
	}
}
