package direct

import (
	"encoding/binary"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
)

// attempt tracks a forwarded direct get: when it was first forwarded, and how many servers could not answer it. It is
// encoded as follows, with sizes in bytes:
//
//	| begun 8, on the forwarding server's clock | tried 1 |
type attempt struct {
	begun time.Time
	tried byte
	last  uint64 // the server that tried last
}

const attemptBytes = 9

func (a attempt) appendTo(b []byte) []byte {
	return append(binary.LittleEndian.AppendUint64(b, uint64(a.begun.UnixNano())), a.tried)
}

// Cluster is what a Forwarder needs of the cluster: its streams, and frames to and from the other servers.
type Cluster interface {
	Stream(account, name string) *cluster.Stream

	Handle(kind peer.Kind, f func(from uint64, payload []byte) error)
	HandleBatched(open func() peer.Receiver, kinds ...peer.Kind)
	AskPeer(server uint64, lane peer.Lane, flow peer.Flow, kind peer.Kind, build func([]byte) []byte) error
	SendBytes(server uint64, lane peer.Lane, kind peer.Kind, b []byte)
}

// Forwarder forwards direct gets to servers that have a replica of the stream. It also answers the direct gets that
// other servers forward to this one.
type Forwarder struct {
	cluster Cluster
	remote  *forward.Requests
	broker  *broker.Broker
	handler func(*cluster.Stream) *Handler
}

// NewForwarder returns a Forwarder. It must be called before the cluster is started. handler must return nil for a
// stream that this server does not serve.
func NewForwarder(c Cluster, r *forward.Requests, b *broker.Broker, handler func(*cluster.Stream) *Handler) *Forwarder {
	f := &Forwarder{c, r, b, handler}
	c.HandleBatched(func() peer.Receiver { return &tries{f: f} }, peer.KindTry)
	c.Handle(peer.KindReturned, f.receiveReturned)
	return f
}

// forward sends a direct get to a server with a replica, which replies to the client's reply subject. It reports
// whether the get was sent. If the reply is lost, the client times out as for any other lost reply.
//
//	try, returned: | attempt | length-prefixed account, stream, subject, reply, header | data |
func (f *Forwarder) forward(cs *cluster.Stream, m *broker.Msg, a attempt) bool {
	to := cs.Route().NearestExcept(a.last)
	return to != 0 && nil == f.cluster.AskPeer(to, peer.LaneRequests, cs.Route().Flow(), peer.KindTry, func(b []byte) []byte {
		b = a.appendTo(b)
		for _, s := range []string{cs.Account(), cs.Name(), m.Subject, m.Reply, string(m.Header)} {
			b = fields.AppendBytes(b, s)
		}
		return append(b, m.Data...)
	})
}

// forwardFirst is forward for a get that has just arrived.
func (f *Forwarder) forwardFirst(cs *cluster.Stream, m *broker.Msg) bool {
	ofReader := m.Client != nil && m.Out != nil && m.Out.MayBlock
	if ofReader && m.Reply != "" {
		m.Client.Forwarded() // First, because the reply can arrive before forward returns.
	}
	return f.forward(cs, m, attempt{begun: time.Now()})
}

// frame holds the forwarded fields of a direct get.
type frame struct {
	account, stream string
	m               broker.Msg
}

func (f *Forwarder) open(payload []byte) (d frame, ok bool) {
	if len(payload) < attemptBytes {
		return d, false
	}
	r := fields.Reader{B: payload[attemptBytes:]}
	var s [5]string
	for i := range s {
		s[i] = string(r.Bytes())
	}
	if r.Bad {
		return d, false
	}
	d = frame{s[0], s[1], broker.Msg{Account: f.broker.Account(s[0]), Subject: s[2], Reply: s[3], Data: r.B}}
	if s[4] != "" {
		d.m.Header = []byte(s[4])
	}
	return d, true
}

// tries receives the direct gets of one peer connection.
type tries struct {
	f   *Forwarder
	out broker.Batch
}

func (t *tries) Frame(from uint64, _ peer.Kind, payload []byte) error {
	defer t.out.FlushIfLarge()
	return t.f.receiveTry(&t.out, from, payload)
}

func (t *tries) TurnEnd() { t.out.Flush() }

// receiveTry serves a direct get that another server forwarded. If this server cannot answer, it returns the request to
// the forwarding server, which tries another replica.
func (f *Forwarder) receiveTry(out *broker.Batch, from uint64, payload []byte) error {
	d, ok := f.open(payload)
	if !ok {
		return forward.ErrMalformed
	}
	bounce := func() {
		// Return the request to the forwarding server. If that fails, the client times out, as for any lost reply.
		f.cluster.SendBytes(from, peer.LaneRequests, peer.KindReturned, payload)
	}
	d.m.Out = out
	f.serve(f.cluster.Stream(d.account, d.stream), &d.m, bounce)
	return nil
}

// receiveReturned handles a direct get that another server could not answer, by forwarding it to the next server with a
// replica. If all have been tried, an election may be in progress, so receiveReturned starts over after a short delay,
// for as long as the client is likely to wait.
func (f *Forwarder) receiveReturned(from uint64, payload []byte) error {
	d, ok := f.open(payload)
	if !ok {
		return forward.ErrMalformed
	}
	a := attempt{begun: time.Unix(0, int64(binary.LittleEndian.Uint64(payload))), tried: payload[8] + 1, last: from}
	cs := f.cluster.Stream(d.account, d.stream)
	if cs == nil {
		d.refuse()
		return nil
	}
	cs.Route().NotLeading(from)
	by, try := forward.Owner{Account: d.account, Bytes: len(payload)}, func() bool { return f.forward(cs, &d.m, a) }
	if int(a.tried) < len(cs.Servers()) {
		f.remote.Retry(by, a.begun.Add(returnFor), d.refuse, try)
		return nil
	}
	a.tried, a.last = 0, 0
	f.remote.RetryAfter(forward.RetryGap, by, a.begun.Add(returnFor), d.refuse, try)
	return nil
}

// returnFor is how long a direct get is retried on other servers. A later attempt would be of little use: clients wait
// for five seconds, and a server may need four seconds to notice that it is partitioned.
const returnFor = 3 * time.Second

// refuse replies that the stream is unavailable.
func (d *frame) refuse() {
	d.m.Account.Publish(nil, d.m.Reply, "", header.Status(statusUnavailable), nil)
}

// orForward wraps fn, a handler of direct gets, so that it runs if the local replica is readable. If that replica is
// missing, stopped, empty or lagging, the request goes to another server with a replica.
func (d *Handler) orForward(fn func(*broker.Msg, func())) func(*broker.Msg) {
	return func(m *broker.Msg) {
		cs, f := d.stream, d.opts.Forwarder
		switch {
		case f != nil && d.opts.CutOff != nil && !d.mayBeStale(m) && d.opts.CutOff(m, cs):
			d.refuse(m, nil)
		case cs.Readable(), f == nil && cs.Machine() != nil:
			if f == nil || !cs.PrefersLeader() || d.mayBeStale(m) || !f.forwardFirst(cs, m) {
				fn(m, nil)
			}
		case f == nil || !f.forwardFirst(cs, m):
			d.refuse(m, nil)
		}
	}
}

// serve answers a direct get that another server forwarded. It calls bounce if the local replica cannot answer.
func (f *Forwarder) serve(cs *cluster.Stream, m *broker.Msg, bounce func()) {
	switch d := f.handler(cs); {
	case d == nil || !cs.Readable():
		bounce()
	case strings.HasPrefix(m.Subject, d.prefix):
		d.subjectForm(m, bounce)
	default:
		d.wholeForm(m, bounce)
	}
}
