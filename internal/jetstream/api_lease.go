package jetstream

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// leasePage is the number of leases in one reply to a listing.
const leasePage = 4096

// leaseCall is a request about the leases of a bucket.
type leaseCall struct {
	*call
	cs *cluster.Stream
}

func leaseHandler(handle func(leaseCall)) func(*call) {
	return func(c *call) {
		c.findBucket(func(cs *cluster.Stream) { handle(leaseCall{c, cs}) })
	}
}

// findBucket passes the bucket of a lease or lock request to fn, or refuses the request.
func (c *call) findBucket(fn func(*cluster.Stream)) {
	found := func(cs *cluster.Stream) {
		if c.blockedBy(cs) { // A proposal would also make an abandoned restore look alive.
			c.refuse(errIncomplete)
			return
		}
		fn(cs)
	}
	account, name := c.account.broker.Name(), c.stream()
	if cs := c.svc.cluster.Stream(account, name); cs != nil {
		found(cs)
		return
	}
	c.findCurrent(account, name, found)
}

func (c leaseCall) grant() {
	var req api.LeaseGrantRequest
	if !c.decode(&req) {
		return
	}
	if !api.ValidLeaseTTL(req.TTL) {
		c.refuse(api.ErrLeaseInvalid.With("ttl must be whole seconds from 1s to 8760h, given in nanoseconds"))
		return
	}
	id := c.newLeaseID(req.TTL)
	c.propose(c.cs, stream.EncodeLeases(stream.KindLeaseGrant, id), func(*stream.Result) {
		c.respond(&api.LeaseResponse{Header: c.header(), LeaseInfo: api.LeaseInfo{ID: id, TTL: req.TTL, Remaining: req.TTL}})
	})
}

func (c leaseCall) newLeaseID(ttl time.Duration) string {
	var random [8]byte
	_, _ = rand.Read(random[:]) // It never fails.
	return api.LeaseID(authz.LeaseNumber(binary.BigEndian.Uint64(random[:]), c.request.Header), ttl)
}

// scope returns the keys that the sender may write.
func (c leaseCall) scope() subject.Scope {
	if c.via != nil {
		return subject.Scope(header.Get(c.body, authz.HeaderScope)) // See forwardable.
	}
	return c.by.Writable(c.tokens[3]).And(authz.ScopeIn(c.request.Header))
}

// forwardable returns a copy of the call to forward to another server. The copy's body carries scope, the set of keys
// that the sender may write, because the other server does not know the sender's permissions.
func (c leaseCall) forwardable(scope subject.Scope) leaseCall {
	far := *c.call
	far.body = nil
	if scope != "" {
		far.body = header.Set(nil, authz.HeaderScope, string(scope))
	}
	return leaseCall{&far, c.cs}
}

func (c leaseCall) revoke() {
	id := c.name()
	_, granted := api.ParseLeaseID(id)
	if _, _, session := api.ParseSessionID(id); !granted && !session {
		c.refuse(api.ErrLeaseMalformed)
		return
	}
	var req api.LeaseRevokeRequest
	if !c.decodeOptional(&req) {
		return
	}
	revoked := func(r *stream.Result) {
		if len(r.Republish) > 0 {
			c.svc.acks.Republish(c.account.broker, r.Republish)
		}
		c.respond(&api.LeaseRevokeResponse{Header: c.header(), Deleted: r.Purged})
	}
	if !api.ValidMessage(req.Message) {
		c.refuse(api.ErrLeaseInvalid.With(fmt.Sprintf("the message must be one line of at most %d bytes", api.MessageBytesMax)))
		return
	}
	v := stream.Revocation{ID: id, Scope: c.scope(), Writer: c.svc.writerFor(c.cs, c.cs.Config(), c.by.Client), Message: req.Message}
	c.proposeMarkers(c.cs, v.Encode(), revoked)
}

func (c leaseCall) list() {
	var req api.LeaseListRequest
	if !c.decodeOptional(&req) {
		return
	}
	c.atKeeper(func(k *lease.Keeper) {
		c.read(c.cs, func(m *stream.Stream) {
			leases := slices.DeleteFunc(m.Leases().Append(nil), func(l stream.Lease) bool { return l.Timer || l.ID <= req.After })
			slices.SortFunc(leases, func(a, b stream.Lease) int { return strings.Compare(a.ID, b.ID) })
			page, ok := k.Describe(m, leases[:min(len(leases), leasePage)])
			if !ok {
				c.refuse(api.ErrUnavailable)
				return
			}
			resp := &api.LeaseListResponse{Header: c.header(), Leases: page, More: len(leases) > leasePage}
			if !req.Owners {
				c.respond(resp)
				return
			}
			k.NameOwners(leases[:min(len(leases), leasePage)], page, func() { c.later(func() { c.respond(resp) }) })
		})
	})
}

// atKeeper calls fn if this server leads the bucket, and otherwise forwards the request to the leader.
func (c leaseCall) atKeeper(fn func(*lease.Keeper)) {
	c.atLeader(c.cs, func() {
		h := c.svc.of(c.cs)
		if h == nil || c.cs.Machine() == nil {
			c.refuse(api.ErrUnavailable)
			return
		}
		fn(h.leases)
	})
}
