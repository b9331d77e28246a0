package broker

import (
	"strings"

	"github.com/cleatkv/cleat/internal/auth"
)

// Guard enforces grants and the other permissions that require an understanding of JetStream requests. Its methods run
// on the publisher's goroutine, must not block, and must not keep their arguments.
type Guard interface {
	// Admit authorizes a message that a client with restricted permissions has published.
	Admit(c *Client, subj string, header, data []byte) Verdict
	// Shows reports whether a client with grants may receive a message.
	Shows(c *Client, m *Msg, why Interested) bool
}

// Verdict is a Guard's decision on a message. The zero value leaves it to the subject permissions.
type Verdict struct {
	Decided, Refused bool

	// Header and Data are the message to route, which the Guard may have rewritten. If Refused is set, they are the
	// error reply instead; if both are empty then, the client gets a permissions violation.
	Header, Data []byte

	// Deliveries is the deliver subject of a consumer or snapshot that the message starts in another account or domain.
	// The client must be allowed to receive it, because that server cannot address deliveries to the user.
	Deliveries string
}

// Interested says why a message would be delivered to a client with grants. Guard.Shows makes the final decision.
type Interested uint8

const (
	ByAddress      Interested = iota // the message is addressed to the client's user
	ByRequest                        // it answers a request that the client sent to another client
	ByConsumer                       // it is sent to the deliver subject of the client's consumer; see Verdict.Deliveries
	BySubscription                   // it is not sent to an inbox, and the client may subscribe to it
)

// These limits say how long a client with grants may receive messages on a reply or deliver subject that it has named.
var (
	awaitReplies    = auth.Responses{TTL: answerTimeMax}
	awaitDeliveries = auth.Responses{}
)

// inboxBytesMax is the longest reply or deliver subject that is remembered for a client with grants.
const inboxBytesMax = 256

// Admit asks the broker's Guard about a message of the client.
func (c *Client) Admit(subj string, header, data []byte) (v Verdict) {
	if guard := c.Account().broker.Guard; guard != nil {
		v = guard.Admit(c, subj, header, data)
	}
	if v.Deliveries != "" && len(v.Deliveries) <= inboxBytesMax {
		c.deliveries.note(v.Deliveries, &awaitDeliveries)
	}
	return v
}

// authorize checks a message of a client with permissions, and may replace its header and data. It reports a refusal to
// the client.
func (c *Client) authorize(out *Batch, st *state, m *Msg) bool {
	p := st.identity.Permissions
	v := c.Admit(m.Subject, m.Header, m.Data)
	switch lists := p.Lists(); {
	case v.Refused:
	case v.Decided:
		m.Header, m.Data = v.Header, v.Data
		return true
	case p.Grants() != nil && auth.Governed(m.Subject) && st.account.broker.Guard == nil:
	case lists.CanPublish(m.Subject) || c.replies.allow(m.Subject):
		byServer := strings.HasPrefix(m.Subject, "$SYS.") // The server addresses these replies to the user.
		if p.Grants() != nil && auth.IsInbox(m.Reply) && len(m.Reply) <= inboxBytesMax && !byServer {
			c.requests.note(m.Reply, &awaitReplies)
		}
		return true
	}
	text := `Permissions Violation for Publish to "` + m.Subject + `"`
	m.Trace.Refuse(text)
	answerable := m.Reply != "" && (len(v.Data) > 0 || len(v.Header) > 0 && st.traits.Headers)
	if !answerable || !c.respond(out, m.Reply, v.Header, v.Data) {
		c.SendErr(out, text)
	}
	return false
}

// respond sends a reply only to this client, and reports whether the client subscribes to the reply subject.
func (c *Client) respond(out *Batch, reply string, header, data []byte) (delivered bool) {
	st := c.state.Load()
	f := out.push()
	defer out.pop(f)
	st.account.subs.Match(reply, &f.found)
	f.msg = Msg{Subject: reply, Header: header, Data: data, reach: st.own}
	d := delivery{batch: out, msg: &f.msg, to: reply}
	for _, list := range f.found.Plain {
		for _, s := range list {
			if s.client == c && c.deliver(&d, s) {
				delivered = true
			}
		}
	}
	return delivered
}

// screened reports whether each message of a subscription needs its own permission check.
func screened(p *auth.Permissions, s *Sub) bool {
	return p.Grants() != nil || p.Filtered(s.subject, s.queue)
}

// mayReceive reports whether the client's permissions let it receive a message. queue is the subscription's queue
// group, or "".
func (c *Client) mayReceive(st *state, d *delivery, queue string) bool {
	return !st.identity.Permissions.Denies(d.msg.Subject, queue) && c.shows(st, d.to, queue, d.msg)
}

// shows reports whether the client's grants, if it has any, let it receive a message. Anybody can subscribe to any
// inbox, so a subscription alone never entitles a user with grants to the messages in an inbox.
func (c *Client) shows(st *state, to, queue string, m *Msg) bool {
	p, guard := st.identity.Permissions, st.account.broker.Guard
	if p.Grants() == nil {
		return true
	}
	why := BySubscription
	switch {
	case guard == nil:
		return false
	case m.reach == st.own:
		why = ByAddress
	case c.deliveries.has(to):
		why = ByConsumer
	case auth.IsInbox(to) && c.requests.has(to):
		why = ByRequest
	case auth.IsInbox(to) || !p.CanSubscribe(to, queue):
		return false
	}
	return guard.Shows(c, m, why)
}
