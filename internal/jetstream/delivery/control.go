package delivery

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// What clients ask of a consumer that is there.

// Replicated reports whether the stream's log knows of the consumer. Any other lives in this server's memory.
func (c *Consumer) Replicated() bool { return c.replicated }

// Err is why the stream can not be read, nil if it can. What a consumer says is worthless from then on.
func (c *Consumer) Err() error { return c.source.Err() }

// Config returns a copy of the consumer's configuration.
func (c *Consumer) Config() api.ConsumerConfig {
	c.mu.Lock()
	defer c.mu.Unlock()
	return *c.machine.Config()
}

// Info describes the consumer as of now. Its counts are worthless once the stream could not be read.
func (c *Consumer) Info() *api.ConsumerInfo {
	where := c.set.host.ClusterOf(c.replicated, c.created)
	c.mu.Lock()
	defer c.mu.Unlock()
	i := c.machine.Info(c.set.sched.clock.now())
	i.Cluster = where
	if where != nil && i.Config.Replicas == 1 {
		where.Replicas = nil // What was asked for; that the log keeps more is our affair.
	}
	if cfg := &i.Config; cfg.DeliverSubject != "" {
		i.PushBound = c.set.interest(cfg.DeliverAddress(), cfg.DeliverGroup) // Fresher than what the last turn saw.
	}
	return i
}

// Pause stops the deliveries until a time, nil to resume them, and tells of it. Of a replicated consumer the log has to know before.
func (c *Consumer) Pause(until *time.Time) {
	c.mu.Lock()
	c.machine.Pause(until)
	c.mu.Unlock()
	c.wake()
	c.set.advisePause(c.name, until)
}

// Reset starts the consumer over at a sequence, or just above its floor if that is 0.
func (c *Consumer) Reset(seq uint64) (at uint64, err *api.Error) {
	broken := c.source.View(func(r storage.Reader) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if at, err = c.machine.ResetPoint(r, seq); err == nil && r.Err() == nil {
			c.machine.Reset(r, at)
			c.collect()
		}
	})
	if broken != nil {
		return at, err
	}
	c.propose()
	c.wake()
	return at, err
}

// Unpin lets another client of a priority group have its turn.
func (c *Consumer) Unpin(group string) {
	t := consumer.Turn{Now: c.set.sched.clock.now()}
	c.mu.Lock()
	c.machine.Unpin(group, &t)
	c.mu.Unlock()
	var out broker.Batch
	c.send(&out, &t)
	out.Flush()
	c.wake()
}

// GoneCommand is the command that deletes a replicated consumer.
func (c *Consumer) GoneCommand() []byte {
	cmd := consumer.Gone{Name: c.name, Created: c.created}
	return append([]byte{byte(stream.KindConsumerGone)}, cmd.Encode()...)
}

// Delete ends the consumer, and tells of it. Of a replicated one the log has to know before.
func (c *Consumer) Delete() {
	c.set.remove(c, consumer.EndDeleted)
	c.set.adviseAction(c.name, "DELETED", "delete")
}

// proposeGone deletes a replicated consumer that expired; if that fails it is tried again later.
func (s *Set) proposeGone(c *Consumer) {
	s.group.Propose(c.GoneCommand(), cluster.WaiterFunc(func(_ any, err error) {
		if err == nil {
			s.adviseAction(c.name, "DELETED", "delete")
		}
	}))
}
