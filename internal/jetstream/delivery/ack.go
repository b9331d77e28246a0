package delivery

import (
	"bytes"
	"strconv"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// onAck takes an acknowledgement. One that wants an answer gets it once it is certain that the
// message will not be delivered again: for a replicated consumer when the log has it. One of a message that
// was not delivered as far as is known, since the server that delivered it no longer leads, gets none: the message will be
// delivered.
func (c *Consumer) onAck(m *broker.Msg) {
	a, ok := consumer.ParseAck(m.Subject, m.Data)
	if !ok {
		return
	}
	t := consumer.Turn{Now: c.set.sched.clock.now(), Interest: c.set.interest}
	c.mu.Lock()
	if c.closed || c.journal.broken || !c.machine.Delivered(a.Seq) {
		c.mu.Unlock()
		return
	}
	sampled := c.sample(&a, m.Subject, t.Now)
	wake := c.machine.Acknowledge(a, &t)
	answer := m.Reply != "" && a.Kind != consumer.AckNext
	c.collect()
	if answer && c.replicated && (len(c.journal.next) > 0 || c.journal.underway) {
		c.journal.wait(m.Reply)
		answer = false
	}
	c.mu.Unlock()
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

// wait has a reply sent once everything journaled so far is applied.
func (j *journal) wait(reply string) {
	if len(j.next) > 0 {
		j.replies = append(j.replies, reply)
	} else {
		j.answers = append(j.answers, reply)
	}
}

// onNext takes a pull request.
func (c *Consumer) onNext(m *broker.Msg) {
	if m.Reply == "" {
		return
	}
	if c.set.svc.opts.CheckLevel(m) != nil {
		m.Respond([]byte("NATS/1.0 412 Required Api Level\r\n\r\n"), nil)
		return
	}
	p, refused := parsePull(m.Data, m.Reply)
	if refused != "" {
		m.Respond([]byte("NATS/1.0 400 Bad Request - "+refused+"\r\n\r\n"), nil)
		return
	}
	c.trackPull(&p, m.Origin() != "")
	if m.Origin() != "" && !c.set.account.Interest(p.Reply, "") {
		c.pullLater(p)
		return
	}
	c.pull(p, m.Out)
}

// pullLater serves a pull request once somebody listens for the answers. One from a leaf node may have taken a shorter way than
// the news of that, through another server of this cluster.
func (c *Consumer) pullLater(p consumer.Pull) {
	var once sync.Once
	begin := func(has bool) {
		if has {
			once.Do(func() { c.set.sched.do(func(w *worker) { c.pull(p, &w.out) }) })
		}
	}
	reply, _ := broker.SplitAddress(p.Reply)
	cancel := c.set.account.WatchInterest(reply, "", begin)
	begin(c.set.account.Interest(p.Reply, ""))
	time.AfterFunc(interestWait, cancel)
}

// interestWait is how long news of interest may take from one server of a cluster to the others.
const interestWait = 2 * time.Second

// pull serves a pull request once it is certain that the answer will be true.
func (c *Consumer) pull(p consumer.Pull, out *broker.Batch) {
	if !p.NoWait && !c.replicated {
		c.ask(p, out)
		return
	}
	// That there is nothing has to be true of what was stored before; and another leader may have been told since that a
	// message is done with, which must not be handed out any more.
	c.set.group.ReadIndex(func(err error) {
		c.set.sched.do(func(w *worker) {
			if err != nil || c.replicated && c.set.group.Term() != c.term {
				c.set.account.Publish(&w.out, p.Reply, "", []byte("NATS/1.0 "+consumer.EndLeader+"\r\n\r\n"), nil)
				return
			}
			c.ask(p, &w.out)
		})
	})
}

// ask gives the machine a pull request.
func (c *Consumer) ask(p consumer.Pull, out *broker.Batch) {
	t := consumer.Turn{Now: c.set.sched.clock.now(), Interest: c.set.interest}
	c.mu.Lock()
	if !c.closed && c.source.Err() == nil { // Else it might say that there is nothing.
		c.machine.Ask(p, &t)
	}
	c.mu.Unlock()
	c.send(out, &t)
	c.wake()
}

// parsePull reads the body of a pull request: nothing, a number, or JSON. refused says what is
// wrong with it.
func parsePull(body []byte, reply string) (p consumer.Pull, refused string) {
	body = bytes.TrimSpace(body)
	switch {
	case len(body) == 0:
		return consumer.Pull{Reply: reply, Batch: 1, Plain: true}, ""
	case body[0] == '{':
		var r api.NextRequest
		if err := api.DecodeLenient(body, &r); err != nil {
			return p, err.Description
		}
		return consumer.PullOf(&r, reply), ""
	}
	n, err := strconv.Atoi(string(body))
	if err != nil {
		return p, err.Error()
	}
	return consumer.Pull{Reply: reply, Batch: max(n, 1), Plain: true}, ""
}
