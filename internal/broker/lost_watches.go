package broker

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/auth"
)

// watchRequests are the requests that create a consumer, in the client's own domain and in another.
var watchRequests = []string{"$JS.API.CONSUMER.CREATE.>", "$JS.*.API.CONSUMER.CREATE.>"}

// losesWatches reports whether a change of a user's permissions may have closed a watch to it.
func (a *Account) losesWatches(before, now *auth.Permissions) bool {
	if a.ImportsAny(">", auth.Governed) { // The requests can have any prefix.
		return now.Narrows(before, ">")
	}
	return slices.ContainsFunc(watchRequests, func(pattern string) bool { return now.Narrows(before, pattern) })
}

// formerForWatches returns those of id.Former that may have allowed a watch which is now denied.
func (a *Account) formerForWatches(id Identity) (former []*auth.Permissions) {
	for _, before := range id.Former {
		if a.losesWatches(before, id.Permissions) {
			former = append(former, before)
		}
	}
	return former
}

// LostWatches reports whether the client has received a consumer's messages, and may have lost the permission to create
// that consumer when its permissions replaced before.
func (c *Client) LostWatches(before *auth.Permissions) bool {
	return c.consumes.Load() && c.Account().losesWatches(before, c.Permissions())
}

func (c *Client) noteClass(class Class) {
	if class != ClassDirect && class != ClassChunk && !c.consumes.Load() {
		c.consumes.Store(true)
	}
}

// revokes reports whether a message is a delivery to a watch that the client's user may no longer open.
func (c *Client) revokes(st *state, d *delivery, s *Sub) bool {
	guard := st.account.broker.Guard
	if st.identity.Former == nil || guard == nil {
		return false
	}
	return strings.HasPrefix(d.msg.Reply, AckPrefix) && guard.Revokes(Recipient{c, st, s, d}, d.msg)
}

// Former returns the earlier permissions of the recipient's user; see Identity.Former.
func (r Recipient) Former() []*auth.Permissions { return r.state.identity.Former }

// Watches reports whether the message is certainly a delivery of an ephemeral consumer without acknowledgements. Other
// servers say that only of ordered ones.
func (r Recipient) Watches() bool {
	d := r.delivery
	return d.msg.Class.Resumable() || (d.msg.Class.paced() && !d.arrived)
}

// FromLeaf reports whether the message has arrived over one of this server's leaf connections.
func (r Recipient) FromLeaf() bool { return r.delivery.from != nil && r.delivery.from.leaf }
