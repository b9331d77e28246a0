package clusters

import (
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// sent is a write that bears an id, as its client sent it.
type sent struct {
	b       *bucket
	history *history
	o       *op
	subject string
	header  string
	data    []byte
}

// repeat sends a write again that was sent a while ago, as clients do that want to be sure. The id says that it is the same: it
// must not be done twice, also if who leads now knows of it from a checkpoint or from another's state.
func (c *client) repeat() {
	s := c.sent
	if s == nil || !s.b.enter() {
		return
	}
	defer s.b.leave()
	if s.b.history != s.history || s.b.excused.Load() || errors.Is(s.o.err, errRefused) {
		return // It may be another bucket. What was refused would be done now.
	}
	m, err := c.home.request(s.subject, s.header, s.data)
	if err != nil {
		return
	}
	var e entry
	if e.rev, err = m.result(); err != nil {
		if s.o.err == nil && !s.b.excused.Load() && !errors.Is(err, errRefused) {
			c.w.violated(broken([]*op{s.o}, "%s: a write that was done is repeated: %v", s.b.Name, err))
		}
		return
	}
	switch {
	case s.o.err == nil && s.o.got.rev != e.rev && !s.b.excused.Load():
		c.w.violated(broken([]*op{s.o}, "%s: a repeated write is done again, as revision %d", s.b.Name, e.rev))
	case s.o.err != nil:
		s.history.finish(s.o, e, nil) // Now it is known what became of it.
	}
}

// StreamConfig has ids remembered for longer than the clocks ever jump, and values that expire, without markers: those would be
// writes of nobody. It has transactions.
func (b *bucket) StreamConfig() api.StreamConfig {
	c := b.Bucket.StreamConfig()
	c.DuplicateWindow, c.AllowMsgTTL, c.AllowAtomicPublish = 100*time.Hour, true, true
	return c
}
