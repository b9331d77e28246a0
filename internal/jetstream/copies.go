package jetstream

import (
	"encoding/json"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/mirror"
	"github.com/cleatkv/cleat/internal/stream"
)

// A mirror or source in another account, domain or cluster reads its origin stream by creating a consumer on that
// stream. Its create request sets the Direct and Sourcing fields, and always uses the same consumer name.

// identify adds the stream's identity to the reply, as a header. The identity changes when a stream is deleted and
// created again, so a mirror or source can detect that.
func (c consumerCall) identify(cs *cluster.Stream) {
	created := time.Unix(0, cs.Assignment().Created).UTC().Format(time.RFC3339Nano)
	c.head = header.Add(nil, mirror.HdrIdentity, api.ShortHash(created))
}

// originState returns what the reply about a consumer tells a mirror or source, or nil if it is another kind of consumer.
func (c consumerCall) originState(info *api.ConsumerInfo) *api.OriginState {
	cs := c.svc.cluster.Stream(c.account.broker.Name(), info.Stream)
	if cs == nil || !info.Config.Direct && !info.Config.Sourcing && info.Config.AckPolicy != api.AckFlowControl {
		return nil
	}
	if m := cs.Machine(); m != nil {
		return m.OriginState()
	}
	return nil
}

// forCopy adjusts the configuration of a consumer that a mirror or source creates to read this stream. On a work queue
// or interest stream, the consumer is made durable and flow control replies act as acknowledgements, so no message is
// lost while the mirror or source is offline. On other streams, the consumer is ephemeral and gets a new name each
// time.
func (c consumerCall) forCopy(cs *cluster.Stream, q *api.ConsumerCreateRequest) {
	cfg := &q.Config
	if !cfg.Direct && !cfg.Sourcing {
		return
	}
	c.identify(cs)
	if !cfg.Direct || !cfg.Sourcing || cfg.Name == "" {
		return
	}
	if cs.Config().Retention == api.LimitsRetention {
		cfg.Name += "-" + randomName()
		return
	}
	cfg.Direct, cfg.Durable = false, cfg.Name
	cfg.AckPolicy, cfg.AckWait, cfg.MaxDeliver, cfg.InactiveThreshold = api.AckFlowControl, 0, 0, 0
	if cs.Config().Retention == api.WorkQueueRetention { // Consumed messages are gone, so start with the oldest.
		cfg.DeliverPolicy, cfg.OptStartSeq, cfg.OptStartTime = api.DeliverAll, 0, nil
	}
	if m := cs.Machine(); m != nil {
		if old, ok := m.Consumers().Get(cfg.Name); ok { // An existing consumer keeps its position, whatever the request says.
			cfg.DeliverPolicy, cfg.OptStartSeq, cfg.OptStartTime = old.Config.DeliverPolicy, old.Config.OptStartSeq, old.Config.OptStartTime
		}
	}
}

// page sends a page of a stream's messages to a server that mirrors or sources the stream but has no replica of it.
func (c streamCall) page() {
	var q mirror.PageRequest
	if err := json.Unmarshal(c.body, &q); err != nil {
		c.refuse(api.ErrBadRequest)
		return
	}
	cs := c.find(c.name())
	if cs == nil {
		return
	}
	m := cs.UsableMachine()
	if m == nil || cs.Assignment().Group != q.Group {
		c.refer(cs)
		return
	}
	give := func() {
		c.later(func() {
			r, err := q.Answer(m)
			if err != nil {
				c.refuse(api.ErrUnavailable)
				return
			}
			c.respond(r)
		})
	}
	if q.State {
		c.read(cs, func(*stream.Stream) { give() })
		return
	}
	c.retry(time.Now().Add(mirror.PageWait), give, func() bool {
		ready := q.Ready(m)
		if ready {
			give()
		}
		return ready
	})
}
