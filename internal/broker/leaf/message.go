package leaf

import (
	"cmp"
	"slices"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/wire"
)

// receive checks a message from the remote and routes it.
func (c *conn) receive(op *wire.LeafOp) {
	c.inMsgs.Add(1)
	c.inBytes.Add(int64(len(op.Header) + len(op.Data)))
	m := broker.Arrival{To: string(op.Subject), Header: op.Header, Data: op.Data}
	// Resolve the subject mapping once. A weighted mapping picks a random destination, and the permission check and the
	// routing must use the same one.
	m.Resolved = c.client.Account().Resolve(m.To)
	if m.Resolved == "" {
		return
	}
	m.Reply, m.Subject = wire.SplitDelivered(string(op.Reply))
	if !c.authorize(&m) {
		c.log().Debug("Leafnode publish denied", "subject", m.To)
		return
	}
	m.Subject = cmp.Or(m.Subject, m.To)
	m.PrivateReply = c.perms.needsPrivateReply(m.Reply) || c.perms.isLocalOnly(m.Reply) || !c.perms.mayName(c.client, m.Reply)
	c.setQueues(&m, op.Queues)
	if m.Resolved == m.To {
		c.route(&c.out, &m)
		return
	}
	c.routeOrDefer(&m)
}

// authorize checks a message from the remote, and may replace its header and data. It answers a refused request to
// JetStream.
func (c *conn) authorize(m *broker.Arrival) bool {
	accept := func(v broker.Verdict) bool {
		if v.Refused && m.Reply != "" && (len(v.Data) > 0 || len(v.Header) > 0 && c.headers) {
			c.client.SendLeaf(&c.out, m.Reply, "", nil, v.Header, v.Data)
		} else if v.Decided {
			m.Header, m.Data = v.Header, v.Data
		}
		return !v.Refused
	}
	p := &c.perms
	var v broker.Verdict
	if p.user != nil && p.localReceive.allows(m.To) {
		v = c.client.Admit(m.Resolved, m.Header, m.Data)
	}
	granted := v.Decided && p.user.Grants() != nil
	ok := accept(v) && (granted || p.mayPublish(c.client, m.To, m.Resolved)) && accept(p.receiveKeys.Admit(m.To, m.Header, m.Data))
	m.OpenReply = v.OpenReply
	if ok {
		c.client.Await(m.To, m.Reply, v)
	}
	return ok
}

// route hands a message to the broker. It returns false if a mapping rewrote the subject and nothing subscribes to the
// new subject.
func (c *conn) route(out *broker.Batch, m *broker.Arrival) bool {
	queue := c.clusterQueue()
	if i := slices.Index(m.Queues, queue); i >= 0 && c.entry != nil && !c.entry.active() {
		// This connection is no longer the one elected to carry the hub's writes (see entry.go). Do not store this
		// message, because it could be reordered with writes on the successor.
		m.Queues = slices.Delete(m.Queues, i, i+1)
	}
	if len(m.Header) > 0 && c.client.Asks(m.Header) {
		trace, pass := c.client.TraceArrival(m, c.mayTraceTo)
		if !pass {
			return true
		}
		defer trace.End()
		traced := *m
		traced.Trace = trace
		m = &traced
	}
	return c.client.Arrive(out, c, c.beyond, queue, m) == ""
}

// mayTraceTo reports whether the remote may have trace events sent to a subject. The check does not consume a response
// permission (allow_responses).
func (c *conn) mayTraceTo(dest string) bool {
	p := &c.perms
	return p.localReceive.allows(dest) && p.receive.allows(dest) && (p.user.Grants() == nil || p.user.CanPublish(dest)) &&
		!p.user.DeniesPublish(c.client.Account().Resolve(dest))
}

// tracingProtocol is the first version of the leaf protocol in which a server adds its own events to a message trace.
const tracingProtocol = 3

// Peer implements broker.TracingRemote.
func (c *conn) Peer() (msgtrace.Peer, bool) { return c.client.LeafPeer(), c.traces }

// Passes implements broker.Gate.
func (c *conn) Passes(m broker.Crossing) bool { return c.perms.maySend(m) && c.client.Shows(m) }

// Forward implements broker.Remote. It sends the message to the remote.
func (c *conn) Forward(a *broker.Account, to string, m *broker.Msg, _ bool, queues []string) {
	subj, _ := broker.SplitAddress(to)
	reply := a.HiddenReply(m.Reply)
	c.perms.grantAck(reply)
	if m.Subject != subj {
		reply = wire.JoinDelivered(reply, m.Subject)
	}
	hdr := m.Header
	if v := c.perms.sendKeys.Admit(subj, hdr, m.Data); v.Decided && !v.Refused { // Passes has dropped refused messages.
		hdr = v.Header
	}
	if !c.headers {
		hdr = nil
	}
	p := c.adapt(payload{subject: subj, reply: reply, header: hdr, data: m.Data, getReply: m.IsGetReply()})
	if broker.Opaque(reply, p.header, p.data) {
		queues = c.withContent(queues, m.Content)
	}
	c.client.SendLeaf(m.Out, subj, reply, queues, p.header, p.data)
}
