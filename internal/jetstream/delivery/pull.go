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

// onNext handles a pull request.
func (c *Consumer) onNext(m *broker.Msg) {
	defer c.contain()
	if m.Reply == "" || !c.usableBy(m) {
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

// pullLater serves a pull request once this server learns of a subscriber to its reply subject. A request from a leaf
// node can arrive before that subscription does, because the subscription may be routed through another server.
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

// interestWait is how long a pull request waits for this server to learn of a subscriber to its reply subject.
const interestWait = 2 * time.Second

// pull serves a pull request. A no-wait request, or one for a replicated consumer, first waits for a Raft ReadIndex,
// because its answer could otherwise be stale.
func (c *Consumer) pull(p consumer.Pull, out *broker.Batch) {
	if !p.NoWait && !c.replicated {
		c.ask(p, out)
		return
	}
	// ReadIndex prevents two stale answers. A "no messages" status must not miss an acknowledged write. And a deposed
	// leader must not redeliver a message whose acknowledgement the new leader has confirmed.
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

// ask passes a pull request to the state machine.
func (c *Consumer) ask(p consumer.Pull, out *broker.Batch) {
	t := consumer.Turn{Now: c.set.sched.clock.now(), Interest: c.set.interest, MayHold: c.mayHold}
	c.makeCurrent() // A "no messages" status must not miss a queued change.
	c.locked(func() {
		if !c.closed && c.source.Err() == nil { // After a read error it could wrongly report no messages.
			c.machine.Ask(p, &t)
			c.chargePulls(c.machine.PullMemory())
		}
	})
	c.unbusy()
	c.send(out, &t)
	c.wake()
}

// pullBytesFree is the memory for waiting pull requests that each consumer has outside its account's share. Most
// consumers never need more, so they do not lock the pool, and they keep working when the share is used up.
const pullBytesFree = 2 << 10

// mayHold reports whether the waiting pull requests may take that many bytes. c.mu is held.
func (c *Consumer) mayHold(bytes int) bool {
	more := int64(bytes-pullBytesFree) - c.pullBytes
	return more <= 0 || c.machine.PullMemory() == 0 || c.set.tenant.PullBytes.Fits(more)
}

// chargePulls records in the account's share that the waiting pull requests take that many bytes. c.mu is held.
func (c *Consumer) chargePulls(bytes int) {
	charge := int64(max(0, bytes-pullBytesFree))
	if charge != c.pullBytes {
		c.set.tenant.PullBytes.Add(charge - c.pullBytes)
		c.pullBytes = charge
	}
}

// parsePull parses the body of a pull request: empty, a number, or JSON. refused describes a malformed one.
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
	if err != nil && string(body) != "+NXT" { // Older clients send that word to ask for one message.
		return p, err.Error()
	}
	return consumer.Pull{Reply: reply, Batch: max(n, 1), Plain: true}, ""
}
