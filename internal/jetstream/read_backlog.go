package jetstream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// readSkipping is read, but does not wait for a long expiry backlog if skips is set. fn must then return no message or
// key that is in stream.Stream.ExpiryBacklog.
func (c *call) readSkipping(cs *cluster.Stream, skips bool, fn func(*stream.Stream)) {
	if skips {
		c.await(&cs.Reads, func(done func(error)) { cs.ReadSkipping("", done) }, c.thenRead(cs, fn))
	} else {
		c.read(cs, fn)
	}
}

// skipsBacklog reports whether a new ephemeral consumer can start during an expiry backlog.
func skipsBacklog(cs *cluster.Stream, c *api.ConsumerConfig) bool {
	switch c.DeliverPolicy {
	case api.DeliverNew:
		return true
	case api.DeliverLast:
		return false
	case api.DeliverByStartSequence, api.DeliverByStartTime:
		if cs.Config().Retain() == 0 { // Only a retention window delivers the changes that have expired since.
			return false
		}
	}
	return consumer.IsWatcher(c) && cs.Machine().Skippable(c.DeliverPolicy == api.DeliverLastPerSubject)
}
