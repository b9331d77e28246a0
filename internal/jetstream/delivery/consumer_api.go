package delivery

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// Replicated reports whether the consumer is recorded in the stream's log rather than in this server's memory.
func (c *Consumer) Replicated() bool { return c.replicated }

// Err returns the storage error that prevents reading the stream, or nil. After such an error, the message counts that
// Info reports are invalid.
func (c *Consumer) Err() error { return c.source.Err() }

// Config returns a copy of the consumer's configuration.
func (c *Consumer) Config() api.ConsumerConfig {
	c.mu.Lock()
	defer c.mu.Unlock()
	return *c.machine.Config()
}

// Info describes the consumer's current state. Its counts are invalid if Err is not nil.
func (c *Consumer) Info() *api.ConsumerInfo {
	where := c.set.host.ClusterOf(c.replicated, c.created)
	c.makeCurrent()
	defer c.unbusy()
	c.mu.Lock()
	defer c.mu.Unlock()
	i := c.machine.Info(c.set.sched.clock.now())
	i.Cluster = where
	if where != nil && i.Config.Replicas == 1 {
		where.Replicas = nil // Report the requested count, although the log has more copies.
	}
	if cfg := &i.Config; cfg.DeliverSubject != "" {
		i.PushBound = c.binds(cfg.DeliverAddress(), cfg.DeliverGroup) // More current than the last turn.
	}
	return i
}

// Pause suspends delivery until the given time, or resumes delivery if the time is nil. It also publishes an advisory.
// For a replicated consumer, the caller must first commit the change to the Raft log.
func (c *Consumer) Pause(until *time.Time) {
	c.locked(func() { c.machine.Pause(until) })
	c.wake()
	c.set.advisePause(c.name, until)
}

// Reset restarts the consumer at a sequence, or just above its ack floor if seq is 0.
func (c *Consumer) Reset(seq uint64) (at uint64, err *api.Error) {
	readErr := c.frozen(false, nil, func(r *stream.FrozenView) {
		if !c.locked(func() {
			if at, err = c.machine.ResetPoint(r, seq); err == nil && r.Err() == nil {
				c.machine.Reset(r, at)
				c.collect()
			}
		}) {
			err = api.ErrUnavailable
		}
	})
	if readErr != nil {
		return at, err
	}
	c.propose()
	c.wake()
	return at, err
}

// Unpin releases the client that a priority group is pinned to, so that another client can receive the group's
// messages.
func (c *Consumer) Unpin(group string) {
	t := consumer.Turn{Now: c.set.sched.clock.now()}
	c.locked(func() { c.machine.Unpin(group, &t) })
	var out broker.Batch
	c.send(&out, &t)
	out.Flush()
	c.wake()
}

// GoneCommand returns the Raft command that deletes a replicated consumer.
func (c *Consumer) GoneCommand() []byte {
	cmd := consumer.Gone{Name: c.name, Created: c.created}
	return stream.EncodeConsumer(stream.KindConsumerGone, cmd.Encode())
}

// Delete ends the consumer and publishes an advisory. For a replicated consumer the caller commits GoneCommand first.
func (c *Consumer) Delete() {
	c.set.remove(c, consumer.EndDeleted)
	c.set.adviseAction(c.name, "DELETED", "delete")
}

// proposeGone proposes the deletion of an expired replicated consumer.
func (s *Set) proposeGone(c *Consumer) {
	s.group.Propose(c.GoneCommand(), cluster.WaiterFunc(func(_ any, err error) {
		if err == nil {
			s.adviseAction(c.name, "DELETED", "delete")
		}
	}))
}
