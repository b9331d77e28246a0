package delivery

import (
	"runtime/debug"

	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// A panic in a consumer stops only that consumer, not its stream or the server. An unreplicated consumer is deleted, so
// that its client creates another. A replicated consumer stops delivering messages and confirming acknowledgements, but
// can still be deleted. It restarts from the Raft log when the stream gets a new leader.

// locked runs fn, which uses the state machine, under the consumer's lock. It skips fn if the consumer has failed,
// because the state may be inconsistent, and reports whether fn completed.
func (c *Consumer) locked(fn func()) (ok bool) {
	defer c.contain()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed.Load() {
		return false
	}
	defer func() {
		if !ok {
			c.failed.Store(true) // Set before the lock is released, so that no caller sees the inconsistent state.
		}
	}()
	fn()
	return true
}

// contain stops the consumer after a panic. It must be deferred directly, and may run under the stream's lock.
func (c *Consumer) contain() {
	p := recover()
	if p == nil {
		return
	}
	c.failed.Store(true)
	s := c.set
	s.svc.opts.Logger.Error("Consumer stopped because it panicked",
		"account", s.group.Account(), "stream", s.group.Name(), "consumer", c.name, "error", p, "stack", string(debug.Stack()))
	if !c.replicated {
		s.sched.do(func(*worker) { s.remove(c, consumer.EndDeleted) })
	}
}
