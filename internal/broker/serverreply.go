package broker

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// Prefixes of the reply subjects that servers generate, in addition to answerPrefix. A client may not publish with a
// reply subject that has one of these prefixes.
const (
	AckPrefix     = "$JS.ACK."
	gatewayPrefix = "_GR_." // from nats-server super-clusters
)

// serverReplyPrefix returns the prefix that marks subj as a server-generated reply subject, or "" if it has none.
func serverReplyPrefix(subj string) string {
	for _, prefix := range [...]string{answerPrefix, AckPrefix, gatewayPrefix} {
		if strings.HasPrefix(subj, prefix) {
			return prefix
		}
	}
	return ""
}

// IsServerReply reports whether a subject or pattern is a service reply or a JetStream ack subject.
func IsServerReply(subj string) bool { return serverReplyPrefix(subj) != "" }

// collectsReplies reports whether the subscription appears to be the inbox on which a server waits for replies. The
// subject of such an inbox is a reserved reply prefix (see serverReplyPrefix) followed by a literal token, not by a
// wildcard.
func (s *Sub) collectsReplies() bool {
	prefix := serverReplyPrefix(s.subject)
	rest := s.subject[len(prefix):]
	return prefix == gatewayPrefix || prefix != "" && rest != ">" && !strings.HasPrefix(rest, "*")
}

// AwaitsReply reports whether a server, as opposed to a client, has subscribed to receive replies on subj.
func (a *Account) AwaitsReply(subj string) bool {
	var r subject.Result[*Sub]
	a.subs.Match(subj, &r)
	return anySub(r.Plain, func(s *Sub) bool { return s.client == nil && s.collectsReplies() })
}

// ServedByLeaf reports whether a message on the subject would cross a leaf connection of this server.
func (a *Account) ServedByLeaf(subj string) bool {
	var r subject.Result[*Sub]
	a.subs.Match(subj, &r)
	for _, g := range r.Groups {
		r.Plain = append(r.Plain, g.Members)
	}
	return anySub(r.Plain, func(s *Sub) bool { return s.direct && s.remote.(Gate).Passes(Crossing{Subject: subj}) })
}

func anySub(lists [][]*Sub, match func(*Sub) bool) bool {
	return slices.ContainsFunc(lists, func(list []*Sub) bool { return slices.ContainsFunc(list, match) })
}

// Crossing describes a message that is about to cross a leaf connection.
type Crossing struct {
	Subject      string
	Queue        string // the queue group of the remote's subscription
	Header, Data []byte

	delivery *delivery // nil if only the subject is being checked
	sub      *Sub

	// RemoteReply is set if the subject is a server-generated reply subject (see IsServerReply) that belongs to the
	// remote. That is, the remote has subscribed to it specifically, and no server of this cluster is waiting on it.
	RemoteReply bool

	// ForUser is set if the message may be delivered only to the user that the remote server logged in as.
	ForUser bool
}

// Shows reports whether a leaf connection may receive the message under its user's grants. It is true without grants.
func (c *Client) Shows(m Crossing) bool {
	return m.delivery == nil || c.shows(c.state.Load(), m.delivery, m.sub)
}

// crossing describes this delivery so that a leaf connection can check it against its permissions. s is that
// connection's subscription that matched the message.
func (d *delivery) crossing(s *Sub) Crossing {
	c := Crossing{Subject: d.to, Queue: s.queue, Header: d.msg.Header, Data: d.msg.Data, delivery: d, sub: s}
	if IsServerReply(d.to) {
		c.ForUser = d.msg.reach == ReachUser(s.beyond.User)
		c.RemoteReply = s.collectsReplies() && !anySub(d.plain, func(other *Sub) bool {
			return (other.wide || other.leads()) && other.collectsReplies()
		})
	}
	return c
}
