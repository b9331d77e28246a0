package jetstream

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/stream"
)

// forwardedBody returns the request's body with its restriction, for another server that does not know the sender.
func (c *call) forwardedBody() []byte { return c.request.Wrap(c.body) }

// retry calls try until it returns true. It calls late instead if the deadline passes, or if the account already has
// too many requests waiting for a retry.
func (c *call) retry(until time.Time, late func(), try func() bool) {
	c.svc.remote.Retry(c.owner(), until, late, try)
}

func (c *call) owner() forward.Owner {
	return forward.Owner{Account: c.account.broker.Name(), Bytes: len(c.body)}
}

// refer tells the server that forwarded the request that this server cannot serve it, and which server leads the
// stream.
func (c *call) refer(cs *cluster.Stream) {
	c.svc.remote.Refer(*c.via, cs.Route().LocalLeader())
}

// relay passes another server's reply to the client, or to the server that forwarded the request.
func (c *call) relay(o forward.Outcome) {
	c.refused = o.Refused
	if c.via != nil {
		c.respondFar(o.Body)
		return
	}
	c.account.total.Add(1)
	if o.Refused {
		c.account.errors.Add(1)
	}
	c.answer(o.Body)
}

// atLeader calls fn if this server leads the stream, and otherwise forwards the request to the leader.
func (c *call) atLeader(cs *cluster.Stream, fn func()) {
	c.where(cs, func() bool { return leadsHere(cs) }, fn)
}

// atReplica calls fn if the local replica is readable and keeping up, and otherwise forwards the request.
func (c *call) atReplica(cs *cluster.Stream, fn func()) {
	c.where(cs, func() bool { return cs.Readable() && (c.via != nil || !cs.PrefersLeader()) }, fn)
}

// leadsHere reports whether this server leads the stream and has applied its latest known configuration.
func leadsHere(cs *cluster.Stream) bool {
	m := cs.Machine()
	return m != nil && cs.IsLeader() && m.ConfigRevision() >= cs.Assignment().Revision
}

// expectFor is how long a server waits before it turns down a forwarded request that it cannot serve yet, for example
// because an election is in progress.
const expectFor = 250 * time.Millisecond

func (c *call) where(cs *cluster.Stream, here func() bool, fn func()) {
	switch {
	case c.svc.remote == nil || here(): // A standalone server serves every stream itself.
		fn()
	case c.via != nil && cs.Machine() != nil && (cs.Leader() == 0 || cs.IsLeader()):
		// This server may be able to serve the request shortly, because the stream is new or an election is in
		// progress.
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
		if err := cs.RefusalIfLost(); err != nil {
			c.refuse(err)
			return
		}
		until := time.Now().Add(forward.LeaderTimeout)
		if c.route.reads {
			until = until.Add(forward.ReadRetryAfter)
		}
		c.svc.remote.Do(&forward.Request{
			Route: cs.Route(), Account: cs.Account(), Subject: c.subject(), Body: c.forwardedBody(), Reads: c.route.reads, Until: until,
			Here: here, Run: c.contained(fn), Gone: c.again, Answered: c.relay, Failed: c.unavailable,
		})
	}
}

// again restarts the handling of the request from the beginning, for example because its stream was deleted while it
// waited.
func (c *call) again() {
	defer c.contain()
	c.whenKnown(func() { c.handler()(c) })
}

// afterLeaving waits until the local replica has been removed, and then restarts the handling of the request, which
// forwards it to another server.
func (c *call) afterLeaving(cs *cluster.Stream) {
	c.retry(time.Now().Add(forward.LeaderTimeout), c.unavailable, func() bool {
		if cs.Machine() != nil && cs.Leaving() {
			return false
		}
		c.later(c.again)
		return true
	})
}

// gather sends a request to the other servers with a replica, except those in skip, and calls done with the successful
// replies.
func (c *call) gather(cs *cluster.Stream, skip []uint64, subj string, body []byte, done func([]forward.Outcome)) {
	servers := slices.DeleteFunc(cs.Servers(), func(id uint64) bool { return slices.Contains(skip, id) })
	c.account.gatherFrom(servers, subj, body, func(parts []forward.Outcome) {
		defer c.contain()
		done(parts)
	})
}

// gatherFrom sends a request to the given servers, skipping unreachable ones, and calls done with the successful
// replies.
func (a *account) gatherFrom(all []uint64, subj string, body []byte, done func([]forward.Outcome)) {
	if a.svc.remote == nil {
		done(nil)
		return
	}
	a.svc.remote.Gather(all, a.broker.Name(), subj, body, done)
}

// relayOr relays the reply to a request that was sent to one server, or calls undone if that server certainly did
// nothing. The client gets no reply if the outcome is unknown.
func (c *call) relayOr(undone func()) func(forward.Outcome) {
	return func(o forward.Outcome) {
		switch o.Verdict {
		case forward.Answered:
			c.relay(o)
		case forward.NotHere, forward.Unsent:
			undone()
		}
	}
}

// whenKnown calls fn immediately if this server has the stream that the request names. Otherwise it first confirms that
// the stream does not exist, because it may not be open yet after a start, or this server may lag behind the meta
// group. It refuses the request if the stream is still being restored.
func (c *call) whenKnown(fn func()) {
	account, name := c.account.broker.Name(), c.stream()
	if name == "" || c.route.looksUp {
		fn()
		return
	}
	if cs := c.svc.cluster.Stream(account, name); cs != nil && !c.blockedBy(cs) {
		fn()
		return
	}
	c.findStream(account, name, func(cs *cluster.Stream, err error) {
		defer c.contain()
		switch {
		case err != nil:
			c.refuse(api.ErrUnavailable)
		case c.blockedBy(cs):
			c.refuse(errIncomplete)
		default:
			fn()
		}
	})
}

// read runs fn on a worker once the local machine of the stream shows every write that was
// acknowledged before.
func (c *call) read(cs *cluster.Stream, fn func(*stream.Stream)) {
	c.await(&cs.Reads, func(done func(error)) { cs.ReadNewest("", done) }, c.thenRead(cs, fn))
}

// thenRead returns the callback of a read index, which runs fn on a worker.
func (c *call) thenRead(cs *cluster.Stream, fn func(*stream.Stream)) func(error) {
	return func(err error) {
		m := cs.Machine()
		if err == nil && m == nil {
			err = cluster.ErrUnavailable
		}
		if err != nil {
			c.readFailed(cs)
			return
		}
		c.later(func() { fn(m) })
	}
}

// readFailed goes on with a request for which the replica here could not be read.
func (c *call) readFailed(cs *cluster.Stream) {
	switch {
	case cs.Gone():
		c.again()
	case cs.Leaving():
		c.afterLeaving(cs)
	default:
		c.refuse(api.ErrUnavailable) // A read has no effect: it is safe to say so, whatever happened.
	}
}

// handler returns the function that serves the request.
func (c *call) handler() func(*call) {
	if c.request.Declare && c.via == nil {
		return func(c *call) { streamCall{c}.declare() }
	}
	return c.route.handle
}
