package broker

import (
	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/subject"
)

// TraceArrival is like Client.Trace, for a message from a leaf connection. It does no sampling, because the remote has
// done that. The caller must end the trace. The mayPublish callback reports whether the remote may publish to the
// subject that receives the trace events.
func (c *Client) TraceArrival(m *Arrival, mayPublish func(dest string) bool) (t *msgtrace.Trace, pass bool) {
	w, ok := msgtrace.Read(m.Header)
	if !ok {
		return nil, true
	}
	a, dest := c.Account(), w.Dest
	if to := a.traceTo.Load(); dest == "" && to != nil {
		dest = to.dest
	}
	if w.Void || !subject.ValidLiteral(dest) || w.Dest != "" && !mayPublish(dest) {
		return nil, !w.Only
	}
	t = msgtrace.Begin(w, dest, c.LeafPeer(), a.name, m.To, len(m.Header)+len(m.Data), a.broker.told)
	if m.Resolved != m.To {
		t.Mapped(m.Resolved)
	}
	return t, true
}

// LeafPeer names a leaf connection in a trace.
func (c *Client) LeafPeer() msgtrace.Peer {
	return msgtrace.Peer{Kind: msgtrace.Leaf, ID: c.id, Name: c.Traits().Name}
}
