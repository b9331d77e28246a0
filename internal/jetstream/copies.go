package jetstream

import (
	"encoding/json"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/mirror"
	"github.com/cleatkv/cleat/internal/stream"
)

// Mirrors and sources in other accounts, in other domains, or of other servers get what they copy from consumers. These say
// that they are for copies, and bear the same name each time.

// identify has the answer tell which stream of the name it is about, so that a copy notices when that is another one.
func (c consumerCall) identify(cs *cluster.Stream) {
	created := time.Unix(0, cs.Assignment().Created).UTC().Format(time.RFC3339Nano)
	c.head = append(stream.AppendLine([]byte(stream.HeaderLine), mirror.HdrIdentity, api.ShortHash(created)), "\r\n"...)
}

// forCopy completes the request of a copy. Where messages go once they are acknowledged, its consumer stays and has what it
// has sent acknowledged by flow control; nothing is lost then when the copy is away. Otherwise it ends soon after the copy, and the next one
// is another.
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
	if cs.Config().Retention == api.WorkQueueRetention { // What was taken from it is gone.
		cfg.DeliverPolicy, cfg.OptStartSeq, cfg.OptStartTime = api.DeliverAll, 0, nil
	}
	if m := cs.Machine(); m != nil {
		if old, ok := m.Consumers().Get(cfg.Name); ok { // It goes on where it was, whatever the copy asks for.
			cfg.DeliverPolicy, cfg.OptStartSeq, cfg.OptStartTime = old.Config.DeliverPolicy, old.Config.OptStartSeq, old.Config.OptStartTime
		}
	}
}

// page answers another server's request for a page of a stream, of which it has no replica to copy from.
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
	m := cs.Machine()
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
	c.retry(time.Now().Add(mirror.PageWait), give, func() bool {
		ready := q.Ready(m)
		if ready {
			give()
		}
		return ready
	})
}
