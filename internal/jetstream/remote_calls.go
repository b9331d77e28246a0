package jetstream

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/subject"
)

// forwardedRoutes is built once, because lease renewals are forwarded thousands of times a second.
var forwardedRoutes = sync.OnceValue(routes)

// serveFor answers a request that another server sent here because this one may be able to. What it
// cannot answer itself it refers back. It returns false for a request that it does not know.
func (s *Service) serveFor(by forward.Origin, name, subj string, body []byte) bool {
	a := s.accountOf(name)
	if a == nil {
		return false
	}
	all := forwardedRoutes()
	rest, ok := strings.CutPrefix(subj, apiPrefix)
	i := slices.IndexFunc(all, func(r route) bool { return subject.Match(r.subject, rest) })
	if !ok || i < 0 {
		return false
	}
	c := &call{
		svc: a.svc, account: a, route: &all[i], via: &by, body: body,
		tokens: strings.Split(rest, "."),
	}
	c.limits, _ = a.limits()
	c.again()
	return true
}

// subject is what the request was sent to, without a domain.
func (c *call) subject() string { return apiPrefix + strings.Join(c.tokens, ".") }

// retry is forward.Requests.Retry within the share of the request's account.
func (c *call) retry(until time.Time, late func(), try func() bool) {
	c.svc.remote.Retry(forward.Owner{Account: c.account.broker.Name(), Bytes: len(c.body)}, until, late, try)
}

// respondFar sends the reply to the server that asked.
func (c *call) respondFar(body []byte) {
	c.svc.remote.Answer(*c.via, c.refused, body)
}

// refer tells the server that asked that this one cannot answer, and who leads.
func (c *call) refer(cs *cluster.Stream) {
	c.svc.remote.Refer(*c.via, cs.Route().LocalLeader())
}

// relay publishes the reply that another server gave, or sends it to the one that asked.
func (c *call) relay(o forward.Outcome) {
	if c.via != nil {
		c.refused = o.Refused
		c.respondFar(o.Body)
		return
	}
	c.account.total.Add(1)
	if o.Refused {
		c.account.errors.Add(1)
	}
	c.answer(o.Body)
}

// atLeader calls fn if the stream's leader is here, and otherwise has the request answered where it
// is.
func (c *call) atLeader(cs *cluster.Stream, fn func()) {
	c.where(cs, func() bool { return leadsHere(cs) }, fn)
}

// atReplica calls fn if the local replica is readable, and otherwise forwards the request to a server with one.
func (c *call) atReplica(cs *cluster.Stream, fn func()) {
	c.where(cs, func() bool { return cs.Readable() }, fn)
}

// leadsHere reports whether this server leads the stream and works under the newest configuration it
// knows of.
func leadsHere(cs *cluster.Stream) bool {
	m := cs.Machine()
	return m != nil && cs.IsLeader() && m.ConfigRevision() >= cs.Assignment().Revision
}

// expectFor is how long a server that was asked waits to be the one that can answer.
const expectFor = 250 * time.Millisecond

func (c *call) where(cs *cluster.Stream, here func() bool, fn func()) {
	switch {
	case c.svc.remote == nil || here(): // A single server has everything.
		fn()
	case c.via != nil && cs.Machine() != nil && (cs.Leader() == 0 || cs.IsLeader()):
		// This may be the one in a moment: it is new, or there is an election.
		c.retry(time.Now().Add(expectFor), func() { c.refer(cs) }, func() bool {
			if here() {
				c.contained(fn)()
				return true
			}
			return false
		})
	case c.via != nil && !(c.via.Pass && cs.Machine() != nil):
		c.refer(cs)
	default:
		if err := refusalOfLost(cs); err != nil {
			c.refuse(err)
			return
		}
		until := time.Now().Add(forward.LeaderTimeout)
		if c.route.reads {
			until = until.Add(forward.ReadRetryAfter)
		}
		c.svc.remote.Do(&forward.Request{
			Route: cs.Route(), Account: cs.Account(), Subject: c.subject(), Body: c.body, Reads: c.route.reads, Until: until,
			Here: here, Run: c.contained(fn), Gone: c.again, Answered: c.relay, Failed: func() { c.refuse(api.ErrUnavailable) },
		})
	}
}

// again handles the request from the start, for example because its stream was deleted meanwhile.
func (c *call) again() {
	defer c.contain()
	c.whenKnown(c.route.stream(), func() { c.route.handle(c) })
}

// leaving reports whether this server is not to have a replica of the stream any more, if it has one still. Such
// a replica takes part in nothing: what waits for it fails.
func (s *Service) leaving(cs *cluster.Stream) bool {
	return s.remote != nil && !slices.Contains(cs.Servers(), s.cluster.ServerID())
}

// afterLeaving handles the request from the start once the replica here is gone: then it finds another server.
func (c *call) afterLeaving(cs *cluster.Stream) {
	c.retry(time.Now().Add(forward.LeaderTimeout), func() { c.refuse(api.ErrUnavailable) }, func() bool {
		if cs.Machine() != nil && c.svc.leaving(cs) {
			return false
		}
		c.later(c.again)
		return true
	})
}

// gather asks all other servers with a replica and calls done with the replies that are no refusals.
func (c *call) gather(cs *cluster.Stream, subj string, body []byte, done func([]forward.Outcome)) {
	c.account.gatherFrom(cs.Servers(), subj, body, func(parts []forward.Outcome) {
		defer c.contain()
		done(parts)
	})
}

// gatherFrom asks those of the servers that can be reached, see forward.Requests.
func (a *account) gatherFrom(all []uint64, subj string, body []byte, done func([]forward.Outcome)) {
	if a.svc.remote == nil {
		done(nil)
		return
	}
	a.svc.remote.Gather(all, a.broker.Name(), subj, body, done)
}
