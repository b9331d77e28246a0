package broker

import (
	"math/rand/v2"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/subject"
)

// A message can request a trace; see package msgtrace. It then carries a Trace from its arrival to each of its
// destinations on this server. A trace-only message is routed in the same way, but is not delivered.

// traceTo is an account's setting for tracing messages with a traceparent header: the subject that receives the trace
// events, and the percentage of messages to trace.
type traceTo struct {
	dest     string
	sampling int
}

// TraceTo enables tracing for a percentage (sampling) of the messages that have a traceparent header. The trace events
// are published to dest. An empty dest disables this tracing.
func (a *Account) TraceTo(dest string, sampling int) {
	if dest == "" {
		a.traceTo.Store(nil)
		return
	}
	a.traceTo.Store(&traceTo{dest, sampling})
}

// WatchTraces registers fn to receive each completed trace, together with the account in which its event must be
// published. fn may be called from any goroutine.
func (b *Broker) WatchTraces(fn func(*Account, *msgtrace.Trace)) { b.tell.Store(&fn) }

func (b *Broker) told(t *msgtrace.Trace) {
	if fn := b.tell.Load(); fn != nil {
		(*fn)(b.Account(t.Account()), t)
	}
}

// Asks reports whether a message from the client might need a trace. If so, call Trace.
func (c *Client) Asks(hdr []byte) bool {
	return msgtrace.Asks(hdr) || c.state.Load().account.traceTo.Load() != nil
}

// Trace starts a trace if the message requests one. The caller must hand the trace to Publish and then end it. header
// is the header block to send, and pass reports whether to deliver the message.
func (c *Client) Trace(out *Batch, subj, hdr, data []byte) (t *msgtrace.Trace, header []byte, pass bool) {
	w, ok := msgtrace.Read(hdr)
	if !ok {
		return nil, hdr, true
	}
	st := c.state.Load()
	a, dest := st.account, w.Dest
	if dest == "" {
		to := a.traceTo.Load()
		if to == nil {
			return nil, hdr, true
		}
		if rand.IntN(100) >= to.sampling {
			return nil, msgtrace.Off(hdr), true // Disable tracing, so that no other server traces the message.
		}
		dest = to.dest
	}
	switch {
	case w.Void:
		return nil, msgtrace.Off(hdr), !w.Only
	case !subject.ValidLiteral(dest):
		return nil, hdr, !w.Only
	case !st.identity.Permissions.CanPublish(dest) && !c.replies.has(dest):
		c.SendErr(out, `Permissions Violation for Publish to "`+dest+`"`)
		return nil, hdr, false
	}
	return msgtrace.Begin(w, dest, c.peer(), a.name, string(subj), len(hdr)+len(data), a.broker.told), hdr, true
}

func (c *Client) peer() msgtrace.Peer {
	return msgtrace.Peer{Kind: msgtrace.Client, ID: c.id, Name: c.Traits().Name}
}

// sendTraced is sendNow for a message with a trace.
func (d *delivery) sendTraced(s *Sub) bool {
	t := d.msg.Trace
	switch {
	case s.client != nil:
		why := s.client.wouldRefuse(d, s)
		taken := why == "" && (t.Only() || s.client.deliver(d, s))
		if why == "" && !taken {
			why = msgtrace.PeerClosed
		}
		as := s.subject
		if d.as != "" {
			as = d.as
		}
		t.Sent(s.client.peer(), s.account.name, as, s.queue, why)
		return taken
	case s.relay != nil || s.traces:
		return d.sendNow(s)
	case s.closed.Load() || s.remote != nil || d.arrived && !d.serves && !s.announced():
		return false
	}
	// This server handles the request itself. Record it as a service import from the system account, to match the trace
	// that nats-server reports.
	if system := d.msg.Account.broker.System(); system != d.msg.Account && (strings.HasPrefix(d.to, "$JS.API.") || strings.HasPrefix(d.to, "$SYS.REQ.")) {
		to := strings.Clone(d.to)
		t.ServiceImport(system.name, to, to)
	}
	if t.Only() {
		return true
	}
	header := d.msg.Header
	d.msg.Trace, d.msg.Header = nil, msgtrace.Off(header)
	taken := d.sendNow(s)
	d.msg.Trace, d.msg.Header = t, header
	return taken
}

// wouldRefuse returns the reason why the client would not receive a message, for use in a trace event. It returns "" if
// the client would receive the message.
func (c *Client) wouldRefuse(d *delivery, s *Sub) string {
	st := c.state.Load()
	limit := s.max.Load()
	switch {
	case c == d.from && !st.traits.Echo:
		return msgtrace.NoEcho
	case s.filtered.Load() && !c.mayReceive(st, d, s):
		return msgtrace.SubDenied
	case s.closed.Load():
		return msgtrace.SubClosed
	case limit != 0 && s.sent.Load() >= limit:
		return msgtrace.SubExceeded
	}
	return ""
}

// traceOn records in the trace that a message reaches a subscriber in another account, and reports whether to deliver
// the message. The trace shows the subscription's subject as it is named in the exporting account.
func (im *streamImport) traceOn(d *delivery, s *Sub) bool {
	t := d.msg.Trace
	t.StreamExport(s.account.name, d.to)
	if im.trace {
		d.as, _ = im.mapping.narrow(s.subject)
		return true
	}
	d.msg.Trace = nil
	return !t.Only()
}

// redirectedFor is how long this server relays trace events after a traced message has crossed into another account.
// Other servers publish their events in that account, and this server passes them back to the publisher's account.
const redirectedFor = 10 * time.Second

// traceOn records in the trace that a request crosses into another account, and reports whether to deliver the request.
// Other servers publish their trace events in that other account, so this server relays them back to the original one.
func (im *serviceImport) traceOn(d *delivery, m *Msg, to string) bool {
	t := m.Trace
	t.ServiceImport(im.there.name, d.to, to)
	switch {
	case !im.trace:
		m.Trace, m.Header = nil, msgtrace.Off(m.Header)
		return !t.Only()
	case im.there.Far(to):
		dest := im.there.answers.expect(im.there, im.there.broker.Account(t.Account()), t.Dest(), true)
		time.AfterFunc(redirectedFor, func() { im.there.answers.forget(dest) })
		m.Header = msgtrace.Redirect(m.Header, dest)
	}
	return true
}

// TracingRemote is a Remote whose server may be able to continue a trace.
type TracingRemote interface {
	Remote
	// Peer identifies the server and reports whether it supports tracing. If it does, each message with a Trace that is
	// passed to Forward must reach DeliverTraced on that server.
	Peer() (p msgtrace.Peer, traces bool)
}

func forwardTraced(far farCopy, to string, m *Msg) {
	var peer msgtrace.Peer
	able := false
	if r, ok := far.remote.(TracingRemote); ok {
		peer, able = r.Peer()
	}
	t, header := m.Trace, m.Header
	if next, ok := t.Forward(peer, able, header); ok {
		m.Header = next
		if !able {
			m.Trace = nil
		}
		far.remote.Forward(m.Account, to, m, far.plain, far.queues)
	}
	m.Trace, m.Header = t, header
}

// DeliverTraced is like DeliverFrom, and continues a trace that another server has started.
func (a *Account) DeliverTraced(out *Batch, from msgtrace.Peer, source Source, to, subj, reply string, hdr, data []byte, plain bool, queues []string) (delivered int) {
	w, _ := msgtrace.Read(hdr)
	dest := w.Dest
	if at := a.traceTo.Load(); dest == "" && at != nil {
		dest = at.dest
	}
	if !subject.ValidLiteral(dest) { // The account's msg_trace setting differs on this server.
		if w.Only {
			return 0
		}
		return a.DeliverFrom(out, source, to, subj, reply, hdr, data, plain, queues)
	}
	name, _ := SplitAddress(to)
	t := msgtrace.Begin(w, dest, from, a.name, name, len(hdr)+len(data), a.broker.told)
	defer t.End()
	return a.deliver(out, t, source, to, subj, reply, hdr, data, plain, queues)
}
