package jetstream

import (
	"encoding/binary"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
)

// returnsDirect is a capability that a server announces in the peer handshake. It means that if the server cannot
// answer a forwarded direct get, it returns the request to the forwarding server.
const returnsDirect = "returns_direct"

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

// directForwarder forwards direct gets to servers that have a replica of the stream. It also answers the direct gets
// that other servers forward to this one.
type directForwarder struct{ svc *Service }

func newDirectForwarder(s *Service) *directForwarder {
	f := &directForwarder{s}
	s.cluster.Handle(peer.KindTry, f.receiveTry)
	s.cluster.Handle(peer.KindReturned, f.receiveReturned)
	s.cluster.Tell(returnsDirect, true) // Earlier releases send KindTry only to servers that announce it.
	return f
}

// forward sends a direct get to a server with a replica, which replies to the client's reply subject. It reports
// whether the get was sent. If the reply is lost, the client times out as for any other lost reply.
//
//	try, returned: | attempt | length-prefixed account, stream, subject, reply, header | data |
func (f *directForwarder) forward(cs *cluster.Stream, m *broker.Msg, a attempt) bool {
	to := cs.Route().NearestExcept(a.last)
	reply, reach := broker.SplitAddress(m.Reply)
	if reach != broker.ReachAll && f.svc.cluster.Told(to, broker.KnowsAddresses) != nil {
		reply = m.Reply
	}
	return to != 0 && nil == f.svc.cluster.AskPeer(to, peer.LaneRequests, peer.KindTry, func(b []byte) []byte {
		b = a.appendTo(b)
		for _, s := range []string{cs.Account(), cs.Name(), m.Subject, reply, string(m.Header)} {
			b = fields.AppendBytes(b, s)
		}
		return append(b, m.Data...)
	})
}

// directFrame holds the forwarded fields of a direct get.
type directFrame struct {
	account, stream string
	m               broker.Msg
}

func (f *directForwarder) open(payload []byte) (d directFrame, ok bool) {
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
	d = directFrame{s[0], s[1], broker.Msg{Account: f.svc.opts.Broker.Account(s[0]), Subject: s[2], Reply: s[3], Data: r.B}}
	if s[4] != "" {
		d.m.Header = []byte(s[4])
	}
	return d, true
}

// receiveTry serves a direct get that another server forwarded. If this server cannot answer, it returns the request to
// the forwarding server, which tries another replica.
func (f *directForwarder) receiveTry(from uint64, payload []byte) error {
	d, ok := f.open(payload)
	if !ok {
		return forward.ErrMalformed
	}
	failed := func() {
		// Return the request to the forwarding server. If that fails, the client times out, as for any lost reply.
		_ = f.svc.cluster.SendPeer(from, peer.LaneRequests, peer.KindReturned, func(b []byte) []byte { return append(b, payload...) })
	}
	var out broker.Batch
	d.m.Out = &out
	if cs := f.svc.cluster.Stream(d.account, d.stream); cs == nil || !f.serve(cs, &d.m, failed) {
		failed()
	}
	out.Flush()
	return nil
}

// receiveReturned handles a direct get that another server could not answer, by forwarding it to the next server with a
// replica. If all have been tried, an election may be in progress, so receiveReturned starts over after a short delay,
// for as long as the client is likely to wait.
func (f *directForwarder) receiveReturned(from uint64, payload []byte) error {
	d, ok := f.open(payload)
	if !ok {
		return forward.ErrMalformed
	}
	a := attempt{begun: time.Unix(0, int64(binary.LittleEndian.Uint64(payload))), tried: payload[8] + 1, last: from}
	cs := f.svc.cluster.Stream(d.account, d.stream)
	if cs == nil {
		d.refuse()
		return nil
	}
	cs.Route().NotLeading(from)
	var not time.Time // before
	if int(a.tried) >= len(cs.Servers()) {
		a.tried, a.last, not = 0, 0, time.Now().Add(forward.RetryGap)
	}
	f.svc.remote.Retry(forward.Owner{Account: d.account, Bytes: len(payload)}, a.begun.Add(returnFor), d.refuse, func() bool {
		return !time.Now().Before(not) && f.forward(cs, &d.m, a)
	})
	return nil
}

// returnFor is how long a direct get is retried on other servers. A later attempt would be of little use: clients wait
// for five seconds, and a server may need four seconds to notice that it is partitioned.
const returnFor = 3 * time.Second

// refuse replies that the stream is unavailable.
func (d *directFrame) refuse() {
	var out broker.Batch
	d.m.Account.Publish(&out, d.m.Reply, "", []byte("NATS/1.0 "+statusUnavailable+"\r\n\r\n"), nil)
	out.Flush()
}

// orForward wraps fn, a handler of direct gets, so that it runs if the local replica is readable. If that replica is
// missing, stopped, empty or lagging, the request goes to another server with a replica.
func (d *direct) orForward(fn func(*broker.Msg)) func(*broker.Msg) {
	return func(m *broker.Msg) {
		cs, far := d.h.stream, d.h.svc.forwarder
		switch {
		case cs.Readable(), far == nil && cs.Machine() != nil:
			if far == nil || !cs.Lags() || d.mayBeStale(m) || !far.forward(cs, m, attempt{begun: time.Now()}) {
				fn(m)
			}
		case far == nil || !far.forward(cs, m, attempt{begun: time.Now()}):
			w := d.answerOne(m)
			w.unavailable()
		}
	}
}

// serve answers a direct get that another server forwarded. It returns false if the local replica is missing or not
// readable. If the read fails later, failed is called.
func (f *directForwarder) serve(cs *cluster.Stream, m *broker.Msg, failed func()) bool {
	h := f.svc.of(cs)
	if h == nil || !cs.Readable() {
		return false
	}
	for _, p := range h.parts {
		d, ok := p.(*direct)
		if !ok {
			continue
		}
		one := &direct{h: d.h, prefix: d.prefix, failed: failed}
		if strings.HasPrefix(m.Subject, d.prefix) {
			one.subjectForm(m)
		} else {
			one.wholeForm(m)
		}
	}
	return true
}
