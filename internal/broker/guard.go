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
	// AdmitImported authorizes a message of any client that a service import passes to another account.
	AdmitImported(c *Client, in *Account, subj string, header, data []byte) Verdict
	// AdmitRelayed makes the checks that a server without JetStream could not make before it relayed a client's message.
	// It sets only a refusal.
	AdmitRelayed(c *Client, in *Account, subj string, header, data []byte) Verdict
	// Delegates reports whether a client may have somebody else send a message to a subject of JetStream in an account.
	Delegates(c *Client, in *Account, subj string) bool
	// Shows reports whether a client with grants may receive a message.
	Shows(to Recipient, m *Msg) bool
	// Revokes reports whether a consumer's delivery is for a watch that a client without grants may no longer open.
	Revokes(to Recipient, m *Msg) bool
	// Succeeds reports whether a client with grants may receive what another user's durable consumer pushes to a subject.
	Succeeds(c *Client, user, subj string) bool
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
	// BareChunk is set if Deliveries is for a snapshot whose last chunk does not name its stream.
	BareChunk bool

	// OpenReply is set if no reply can carry a bucket's data. Replies are then routed as for a user without grants.
	OpenReply bool
}

// unlimited makes a client remember a reply or deliver subject until newer ones displace it.
var unlimited auth.Responses

// inboxBytesMax is the longest reply or deliver subject that is remembered for a client with grants.
const inboxBytesMax = 256

// Admit asks the broker's Guard about a message of the client.
func (c *Client) Admit(subj string, header, data []byte) (v Verdict) {
	if guard := c.Account().broker.Guard; guard != nil {
		v = guard.Admit(c, subj, header, data)
	}
	if v.Deliveries != "" && len(v.Deliveries) <= inboxBytesMax {
		c.deliveries.note(v.Deliveries, &unlimited)
		if v.BareChunk {
			c.snapshots.note(v.Deliveries, &unlimited)
		}
	}
	return v
}

// admit asks the Guard about a message that crosses the import, and may replace its header and data. It answers a refusal.
func (im *serviceImport) admit(d *delivery, to string, m *Msg) bool {
	guard := im.there.broker.Guard
	if guard == nil || d.from == nil {
		return true
	}
	v := guard.AdmitImported(d.from, im.there, to, m.Header, m.Data)
	if v.Refused && m.Reply != "" {
		im.here.PublishPrivate(d.batch, m.answerTo, "", v.Header, v.Data)
	} else if v.Decided {
		m.Header, m.Data = v.Header, v.Data
	}
	return !v.Refused
}

// Await records the reply subject of a permitted message, unless the server will address all replies to the user.
func (c *Client) Await(subj, reply string, v Verdict) {
	if (v.OpenReply || !v.Decided && !strings.HasPrefix(subj, "$SYS.")) && IsInbox(reply) && c.Permissions().Grants() != nil {
		c.requests.note(reply)
	}
}

// authorize checks a message of a client with permissions, and may replace its header and data. It reports a refusal to
// the client.
func (c *Client) authorize(out *Batch, st *state, m *Msg) bool {
	p := st.identity.Permissions
	v := c.Admit(m.Subject, m.Header, m.Data)
	m.openReply = v.OpenReply
	switch lists := p.Lists(); {
	case v.Refused:
	case v.Decided:
		m.Header, m.Data = v.Header, v.Data
		c.Await(m.Subject, m.Reply, v)
		return true
	case p.Grants() != nil && auth.Governed(m.Subject) && st.account.broker.Guard == nil:
	case lists.CanPublish(m.Subject) || c.replies.allow(m.Subject):
		c.Await(m.Subject, m.Reply, v)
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
func screened(id *Identity, s *Sub) bool {
	return id.Permissions.Grants() != nil || id.Former != nil || id.Permissions.Filtered(s.subject, s.queue)
}

// mayReceive reports whether the client's permissions let one of its subscriptions receive a message.
func (c *Client) mayReceive(st *state, d *delivery, s *Sub) bool {
	return !st.identity.Permissions.Denies(d.msg.Subject, s.queue) && c.shows(st, d, s)
}

// shows reports whether the client's grants let it receive a message, or else whether it has not lost that watch.
func (c *Client) shows(st *state, d *delivery, s *Sub) bool {
	if st.identity.Permissions.Grants() == nil {
		return !c.revokes(st, d, s)
	}
	guard := st.account.broker.Guard
	return guard != nil && guard.Shows(Recipient{c, st, s, d}, d.msg)
}

// succeeds asks Guard.Succeeds about a client's subscription.
func (s *Sub) succeeds(user string) bool {
	guard := s.account.broker.Guard
	return guard != nil && s.client != nil && s.client.Permissions().Grants() != nil && guard.Succeeds(s.client, user, s.subject)
}
