package broker

import (
	"strings"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/auth"
)

// Recipient is a subscription of a client or leaf connection with grants, which a message has matched. Its methods are
// the evidence for Guard.Shows. Each is computed on demand, because most messages need none.
type Recipient struct {
	Client *Client

	state    *state
	sub      *Sub
	delivery *delivery
}

// To returns the subject that the message was sent to. A consumer's delivery shows another one.
func (r Recipient) To() string { return r.delivery.to }

// Addressed reports whether the server has addressed the message to the recipient's user.
func (r Recipient) Addressed() bool {
	reach := r.delivery.msg.reach
	return reach == r.state.own || reach.shared() // Reach.includes has checked a shared one.
}

// Permitted reports whether the recipient would receive the message if it had no grants.
func (r Recipient) Permitted() bool {
	to, queue := r.To(), r.sub.queue
	switch {
	case !r.Client.leaf && !auth.IsInbox(to) && !strings.HasPrefix(to, "$KV."):
		return true // Grants do not permit such a subscription, so the subject permissions did.
	case r.Client.leaf && strings.HasPrefix(to, AckPrefix) && r.delivery.crossing(r.sub).RemoteReply:
		return true
	case r.Client.leaf: // The connection checks the rules for queue groups.
		queue = ""
	}
	return r.state.identity.Permissions.ListsSubscription(to, queue)
}

// Requested reports whether the client has sent a request with a reply subject in this inbox. That does not prove that
// the inbox is its own; see Contested.
func (r Recipient) Requested() bool { return r.Client.requests.has(r.To()) }

// Expected reports whether the client has directed a consumer or snapshot to the subject; see Verdict.Deliveries.
func (r Recipient) Expected() bool { return r.Client.deliveries.has(r.To()) }

// ExpectsChunk is Expected for a snapshot with Verdict.BareChunk.
func (r Recipient) ExpectsChunk() bool { return r.Client.snapshots.has(r.To()) }

// Broad reports whether the subscription spans many inboxes.
func (r Recipient) Broad() bool { return r.sub.broad() }

// Contested reports whether somebody else has subscribed to this particular inbox, and so probably owns it.
func (r Recipient) Contested() bool {
	return anySub(r.delivery.plain, func(s *Sub) bool {
		for s.shadowOf != nil {
			s = s.shadowOf
		}
		switch {
		case s == r.sub || s.broad() && !s.collectsReplies():
			return false
		case s.client != nil:
			st := s.client.state.Load()
			return st.account != r.state.account || st.own != r.state.own
		case s.beyond != nil && r.sub.beyond != nil: // A remote cluster announces a subscription on each of its connections.
			return s.beyond.Cluster != r.sub.beyond.Cluster
		}
		return s.remote != nil || s.wide
	})
}

// broad reports whether the subscription is wider than the inbox of one client, "_INBOX.id" or "_INBOX.id.*".
func (s *Sub) broad() bool {
	return strings.ContainsAny(inboxOf(s.subject), "*>") || strings.HasSuffix(s.subject, ">")
}

// inboxOf returns the part of a reply subject that a client keeps for all of its requests.
func inboxOf(reply string) string {
	if prefix, _, _, ok := splitFastReply(reply); ok && strings.Contains(prefix, ".") {
		return reply[:len(prefix)+1]
	}
	if last := strings.LastIndexByte(reply, '.'); last > strings.IndexByte(reply, '.') {
		return reply[:last+1]
	}
	return reply
}

// IsInbox reports whether a subject is one on which a client or a server awaits replies.
func IsInbox(subj string) bool {
	return auth.IsInbox(subj) || strings.HasPrefix(subj, answerPrefix) || strings.HasPrefix(subj, gatewayPrefix) || strings.HasPrefix(subj, "$JSC.")
}

// inboxes is the set of inboxes that a client has used for replies. Most clients use only one, which costs no lock.
type inboxes struct {
	last atomic.Pointer[string]
	all  replies
}

func (i *inboxes) isLast(inbox string) bool {
	last := i.last.Load()
	return last != nil && *last == inbox
}

func (i *inboxes) note(reply string) {
	if inbox := inboxOf(reply); !i.isLast(inbox) && len(inbox) <= inboxBytesMax {
		kept := strings.Clone(inbox)
		i.all.note(kept, &unlimited)
		i.last.Store(&kept)
	}
}

func (i *inboxes) has(reply string) bool {
	inbox := inboxOf(reply)
	return i.isLast(inbox) || i.all.has(inbox)
}
