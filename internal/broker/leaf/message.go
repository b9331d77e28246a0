package leaf

import (
	"cmp"
	"slices"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

// receive checks a message from the remote and routes it.
func (c *conn) receive(op *wire.LeafOp) {
	c.inMsgs.Add(1)
	c.inBytes.Add(int64(len(op.Header) + len(op.Data)))
	m := broker.Arrival{To: string(op.Subject), Header: op.Header, Data: op.Data}
	// A weighted mapping is random, so the permission check and the routing must share one result.
	if m.Resolved = c.client.Account().Resolve(m.To); m.Resolved == "" {
		return
	}
	if !c.perms.mayPublish(c.client, m.To, m.Resolved) {
		c.log().Debug("Leafnode publish denied", "subject", m.To)
		return
	}
	m.Reply, m.Subject = wire.SplitDelivered(string(op.Reply))
	m.Subject = cmp.Or(m.Subject, m.To)
	m.PrivateReply = c.perms.needsPrivateReply(m.Reply)
	for _, q := range op.Queues {
		m.Queues = append(m.Queues, string(q))
	}
	if m.Resolved == m.To {
		c.route(&c.out, &m)
		return
	}
	c.routeOrDefer(&m)
}

// route hands a message to the broker. It returns false if the subject was mapped and no subscription took the message.
func (c *conn) route(out *broker.Batch, m *broker.Arrival) bool {
	queue := c.clusterQueue()
	if i := slices.Index(m.Queues, queue); i >= 0 && c.entry != nil && !c.entry.active() {
		m.Queues = slices.Delete(m.Queues, i, i+1) // Storing it now could overtake the new entry.
	}
	return c.client.Arrive(out, c, c.beyond, queue, m) == ""
}

// Passes implements broker.Gate.
func (c *conn) Passes(m broker.Crossing) bool { return c.perms.maySend(m) }

// Forward implements broker.Remote. It sends the message to the remote.
func (c *conn) Forward(a *broker.Account, to string, m *broker.Msg, _ bool, queues []string) {
	subj, _ := broker.SplitAddress(to)
	reply := a.HiddenReply(m.Reply)
	c.perms.grantAck(reply)
	if m.Subject != subj {
		reply = wire.JoinDelivered(reply, m.Subject)
	}
	hdr := m.Header
	if !c.headers {
		hdr = nil
	}
	c.client.SendLeaf(m.Out, subj, reply, queues, hdr, m.Data)
}
