package broker

import (
	"math/rand/v2"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/subject"
)

// A message may ask to be traced, see package msgtrace. Such a message carries a Trace from where it comes in to
// each of its ends on this server. One that is only traced takes the same way, and stops before its receiver.

// traceTo is where an account hears of messages that others trace, and of how many in a hundred.
type traceTo struct {
	dest     string
	sampling int
}

// TraceTo publishes traces of a percentage of the messages with a traceparent to a subject. An empty subject ends it.
func (a *Account) TraceTo(dest string, sampling int) {
	if dest == "" {
		a.traceTo.Store(nil)
		return
	}
	a.traceTo.Store(&traceTo{dest, sampling})
}

// WatchTraces has fn called with each trace when it is complete, on any goroutine. The account is that of its destination.
func (b *Broker) WatchTraces(fn func(*Account, *msgtrace.Trace)) { b.tell.Store(&fn) }

func (b *Broker) told(t *msgtrace.Trace) {
	if fn := b.tell.Load(); fn != nil {
		(*fn)(b.Account(t.Account()), t)
	}
}

// SubscribeTraced is Subscribe for who says itself what becomes of a message that has a Trace. It must heed Trace.Only.
func (a *Account) SubscribeTraced(subj, queue string, fn func(*Msg)) *Sub {
	s := &Sub{account: a, subject: subj, queue: queue, fn: fn, traces: true}
	a.insert(s)
	return s
}

// Asks reports whether a message of the client may have to be traced. If so, Trace knows.
func (c *Client) Asks(hdr []byte) bool {
	return msgtrace.Asks(hdr) || c.state.Load().account.traceTo.Load() != nil
}

// Trace begins the trace of a message if it asks for one: then Publish is to be given it, and it is to be ended. It gives the header to
// send, and false if the message is to go nowhere.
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
			return nil, msgtrace.Off(hdr), true // So that no other server traces it.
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
	// It is for the server itself, which people know as a service of the system account.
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

// wouldRefuse tells why the client would not be sent a message, as a trace says it; empty if it would.
func (c *Client) wouldRefuse(d *delivery, s *Sub) string {
	st := c.state.Load()
	limit := s.max.Load()
	switch {
	case c == d.from && !st.traits.Echo:
		return msgtrace.NoEcho
	case s.filtered && st.identity.Permissions.Denies(d.msg.Subject):
		return msgtrace.SubDenied
	case s.closed.Load():
		return msgtrace.SubClosed
	case limit != 0 && s.sent.Load() >= limit:
		return msgtrace.SubExceeded
	}
	return ""
}

// traceOn notes that a message reaches somebody in another account, and reports whether it goes on. The exporter's name of what is subscribed
// to is what the trace shows.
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

// redirectedFor is how long other servers may take to tell of their part of a way that led through another account.
const redirectedFor = 10 * time.Second

// traceOn notes that a request goes to another account, and reports whether it goes on. Other servers see it in that account alone, so what they
// tell has to be passed back.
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

// TracingRemote is a Remote that other servers' part of a way may be known of.
type TracingRemote interface {
	Remote
	// Peer names the server, and reports whether it makes events of its own. If it does, Forward finds a Trace in each message that
	// is to be given to DeliverTraced.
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
		if m.Header = next; !able {
			m.Trace = nil
		}
		far.remote.Forward(m.Account, to, m, far.plain, far.queues)
	}
	m.Trace, m.Header = t, header
}

// DeliverTraced is DeliverFrom for a message that another server traces, and this one after it.
func (a *Account) DeliverTraced(out *Batch, from msgtrace.Peer, cluster, to, subj, reply string, hdr, data []byte, plain bool, queues []string) (delivered int) {
	w, _ := msgtrace.Read(hdr)
	dest := w.Dest
	if at := a.traceTo.Load(); dest == "" && at != nil {
		dest = at.dest
	}
	if !subject.ValidLiteral(dest) { // The account has another configuration here.
		if w.Only {
			return 0
		}
		return a.DeliverFrom(out, cluster, to, subj, reply, hdr, data, plain, queues)
	}
	name, _ := SplitAddress(to)
	t := msgtrace.Begin(w, dest, from, a.name, name, len(hdr)+len(data), a.broker.told)
	defer t.End()
	return a.deliver(out, t, cluster, to, subj, reply, hdr, data, plain, queues)
}
