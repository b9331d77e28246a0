package broker

import (
	"strings"
)

// What the server sends for a client goes to a subject that the client chose: the answer to a request to its reply
// subject, the messages of a consumer to the subject that the consumer delivers to. If the client may not publish
// there itself, the server must not do it in its stead. So such a subject is marked with who may get what is sent to
// it, from the moment when the client has named it to the last hop:
//
//	address: | subject | space and reach, unless everybody may get it |
//
// No subject has a space in it, so code that keeps an address, or hands it on, need not know that it is one: Publish,
// Deliver and Interest take it as they take a subject.

// Reach says who gets what is sent to an address.
type Reach string

const (
	// ReachAll is everybody who has subscribed: clients, and also streams, the API, and other accounts.
	ReachAll Reach = ""
	// ReachClients is clients alone.
	ReachClients Reach = "clients"

	reachUser = "user:"

	// reachShared precedes the reach of one user, and adds that user's successors; see Guard.Succeeds and
	// api.ConsumerConfig.DeliverAddress.
	reachShared = "shared:"
)

// ReachUser is the connections of one user.
func ReachUser(name string) Reach { return Reach(reachUser + name) }

func (r Reach) shared() bool { return strings.HasPrefix(string(r), reachShared) }

// Unshared returns the reach without its mark as a shared one.
func (r Reach) Unshared() Reach { return Reach(strings.TrimPrefix(string(r), reachShared)) }

// Address marks a subject with who may get what is sent to it.
func Address(subj string, r Reach) string {
	if r == ReachAll {
		return subj
	}
	return subj + " " + string(r)
}

// SplitAddress undoes Address.
func SplitAddress(to string) (subj string, r Reach) {
	if i := strings.IndexByte(to, ' '); i >= 0 {
		return to[:i], Reach(to[i+1:])
	}
	return to, ReachAll
}

// addressed is a message to an address, from one, and perhaps with one for answers.
func addressed(to, subj, reply string, hdr, data []byte) (string, Msg) {
	m := Msg{Subject: subj, Header: hdr, Data: data, answerTo: reply}
	if to, m.reach = SplitAddress(to); m.reach != ReachAll {
		m.Subject, _ = SplitAddress(subj)
	}
	m.Reply, _ = SplitAddress(reply)
	return to, m
}

// includes reports whether the subscription is within reach. Whether that of another server is, that server decides.
func (r Reach) includes(s *Sub) bool {
	switch {
	case r == ReachAll || s.remote != nil && !s.direct:
		return true
	case r.shared():
		return r.Unshared().includes(s) || s.succeeds(strings.TrimPrefix(string(r), reachShared+reachUser))
	case s.direct:
		return r == ReachClients || r == ReachUser(s.beyond.User)
	case s.client == nil: // A shadow stands for a client of another account, which may be shown the subject.
		return r == ReachClients && s.shadowOf != nil
	case r == ReachClients:
		return true
	}
	return r == s.client.state.Load().own
}

// reachOfReply says who may get answers to a request of the client: all, if it may publish to the reply subject
// itself, and otherwise its own user alone. open is Verdict.OpenReply.
func (c *Client) reachOfReply(reply string, open bool) Reach {
	st := c.state.Load()
	p := st.identity.Permissions
	if p == nil {
		return ReachAll
	}
	// An imported subject may be a key under another name.
	if p.Grants() != nil && (!open || !p.ListsSubscription(reply, "") || !IsInbox(reply) && st.account.Imported(reply)) {
		return st.own
	}
	inbox := reply[:strings.LastIndexByte(reply, '.')+1]
	j := c.inbox.Load()
	if j == nil || j.state != st || j.prefix != inbox {
		j = &judgedInbox{state: st, prefix: strings.Clone(inbox), reach: st.judge(reply)}
		j.alike = inbox != "" && p.Responses() == nil && p.AlikeBelow(inbox)
		c.inbox.Store(j)
	}
	switch {
	case j.alike:
		return j.reach
	case c.replies.has(reply):
		return ReachAll
	}
	return st.judge(reply)
}

// judge is reachOfReply by the lists alone.
func (st *state) judge(reply string) Reach {
	if st.identity.Permissions.CanPublish(reply) {
		return ReachAll
	}
	return st.own
}

// judgedInbox remembers who may get answers below a prefix: a client has one inbox, and asks again and again.
type judgedInbox struct {
	state  *state // by whose permissions
	prefix string
	alike  bool // The permissions are the same for all of them.
	reach  Reach
}
