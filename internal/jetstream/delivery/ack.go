package delivery

import (
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// onAck handles an acknowledgement. If the client asked for a reply, the reply is sent only once the message can no
// longer be redelivered. For a replicated consumer, that is when the acknowledgement is committed to the Raft log. If a
// former leader delivered the message, this server may not know of the delivery. The acknowledgement then gets no
// reply, and the message is redelivered.
func (c *Consumer) onAck(m *broker.Msg) {
	defer c.contain()
	a, ok := consumer.ParseAck(m.Subject, m.Data)
	if !ok || !c.usableBy(m) {
		return
	}
	t := consumer.Turn{Now: c.set.sched.clock.now(), Interest: c.set.interest}
	var known, wake, answer bool
	var sampled *sample
	if !c.locked(func() {
		if known = !c.closed && !c.journal.broken && c.machine.Delivered(a.Seq); !known {
			return
		}
		sampled = c.sample(&a, m.Subject, t.Now)
		wake = c.machine.Acknowledge(a, &t)
		answer = m.Reply != "" && a.Kind != consumer.AckNext
		c.collect()
		if answer && c.replicated && (len(c.journal.next) > 0 || c.journal.inFlight) {
			c.journal.replyWhenApplied(m.Reply)
			answer = false
		}
	}) || !known {
		return
	}
	if answer {
		m.Respond(nil, nil)
	}
	if sampled != nil {
		c.set.svc.opts.Advisories.Publish(m.Out, c.set.account, c.sampleSubject(), sampled)
	}
	c.send(m.Out, &t)
	c.propose()
	if wake {
		c.wake()
	}
	if a.Kind == consumer.AckNext && m.Reply != "" {
		if p, refused := parsePull(a.Next, m.Reply); refused == "" {
			c.pull(p, m.Out)
		}
	}
}

// usableBy reports whether the sender of a message may use the consumer. If not, it replies with an error.
func (c *Consumer) usableBy(m *broker.Msg) bool {
	ok := authz.MayUse(m, c.Config)
	if !ok {
		m.Respond(authz.Status(authz.NotOwner(c.set.group.Name(), c.name)), nil)
	}
	return ok
}
