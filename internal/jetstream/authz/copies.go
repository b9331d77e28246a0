package authz

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/kv"
)

// A mirror or source keeps copying after the user who set it up has lost the permission to read its origin. That user is
// then refused reads of the copy. Other users are not, because a copy may be granted without its origin. See ADR 46.

// Copies knows who has set up the mirrors and sources of this domain. Its methods must not block.
type Copies interface {
	// MayHaveCopies returns false only if Origins is empty for all streams.
	MayHaveCopies(user api.Copier) bool
	// Origins returns the origins that a user has set up a stream to copy.
	Origins(user api.Copier, account, stream string) []*api.StreamSource
}

// Copier returns the sender's user, or the zero value if it has not logged in with a name.
func (c *Sender) Copier() api.Copier {
	if c.Client == nil || c.User() == "" || c.Identity().Claimed {
		return api.Copier{}
	}
	return api.Copier{Account: c.Account().Name(), User: c.User()}
}

// copies returns nil unless the sender may have set up copies in the domain that it addresses.
func (c *Sender) copies() Copies {
	if c.Client == nil || c.in == nil || c.remote != "" && c.remote != api.Prefix {
		return nil
	}
	if g, _ := c.in.Broker().Guard.(Guard); g.Copies != nil && g.Copies.MayHaveCopies(api.Copier{Account: c.Account().Name(), User: c.User()}) {
		return g.Copies
	}
	return nil
}

// lostOrigin returns an origin that the sender has set up a stream to copy but may not read, or nil.
func (c *Sender) lostOrigin(stream string) *api.StreamSource {
	if copies := c.copies(); copies != nil && c.Restricted() {
		return c.lostOriginOf(copies, c.Copier(), stream)
	}
	return nil
}

// lostOriginOf is lostOrigin for a user with the sender's permissions. It also follows the user's copies of its own copies.
func (c *Sender) lostOriginOf(copies Copies, user api.Copier, stream string) *api.StreamSource {
	local := *c
	local.remote = ""
	seen := map[string]bool{stream: true}
	for pending := []string{stream}; len(pending) > 0; pending = pending[1:] {
		for _, o := range copies.Origins(user, c.in.Name(), pending[0]) {
			for _, filter := range o.Filters() {
				if !local.permitsRead(o, filter) {
					return o
				}
			}
			if o.Here() && !seen[o.Name] {
				seen[o.Name], pending = true, append(pending, o.Name)
			}
		}
	}
	return nil
}

func lostReason(stream string, origin *api.StreamSource) string {
	return fmt.Sprintf("has set up %s to copy keys of %s that it may no longer read", kv.Label(stream), kv.Label(origin.Name))
}

// refuseCopyRead returns an error if a request reads a copy whose origin the sender has lost.
func (c *Sender) refuseCopyRead(r *Request) *api.Error {
	if r.kind == nil || r.stream == "" { // A put has no stream.
		return nil
	}
	origin := c.lostOrigin(r.stream)
	if origin == nil {
		return nil
	}
	if r.kind.keys != nil {
		r.kind.keys(r)
	}
	if r.action != grant.Read && !r.reveals() {
		return nil
	}
	return api.ErrKeysDenied.With("the user " + lostReason(r.stream, origin) + "; grant them again, or have an administrator remove the source or mirror")
}

// missingToDetach refuses a change of a copy's flows by a user who has lost its origin. Without the origin, the stream would
// show what it has copied since.
func (c *Sender) missingToDetach(old, cfg *api.StreamConfig) string {
	if old == nil || sameFlow(old, cfg) {
		return ""
	}
	if origin := c.lostOrigin(old.Name); origin != nil {
		return lostReason(old.Name, origin) + ", so only another user can change its subjects, sources, mirror or republish"
	}
	return ""
}

// RefuseDeletion returns an error if the sender has lost the origin of a copy, and has set up another stream to copy that
// one. The deletion would open the other stream. streams lists the account's streams.
func (c *Sender) RefuseDeletion(stream string, streams func() Flows) *api.Error {
	origin := c.lostOrigin(stream)
	if origin == nil {
		return nil
	}
	for _, other := range streams().Streams {
		for _, o := range c.copies().Origins(c.Copier(), c.in.Name(), other.Name) {
			if o.Here() && o.Name == stream {
				return api.ErrKeysDenied.With(fmt.Sprintf("the user %s, so it must first delete %s, which copies them too", lostReason(stream, origin), kv.Label(other.Name)))
			}
		}
	}
	return nil
}
