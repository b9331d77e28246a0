package forward

import (
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// Request is an API request about a stream. It is served locally when possible, and otherwise by another server.
type Request struct {
	Route   *Route // finds the server; nil if Server is set
	Server  uint64 // the only server that can answer, or 0; if it is set, Here, Run and Gone are not used
	Account string
	Subject string
	Body    []byte
	Reads   bool // read-only, so it may be resent after an unknown outcome
	Until   time.Time

	Here     func() bool   // reports whether this server can serve it
	Run      func()        // serves it locally
	Gone     func()        // called if the stream was deleted
	Answered func(Outcome) // called with another server's reply
	Failed   func()        // called if it definitely had no effect; nothing is called if the outcome is unknown

	requests *Requests
}

// Do serves a request locally or forwards it, retrying until its deadline.
func (r *Requests) Do(q *Request) {
	q.requests = r
	r.Retry(q.owner(), q.Until, q.Failed, q.try)
}

// Flow returns the flow of the group's forwarded commands. A request in that flow does not overtake an earlier write.
func (rt *Route) Flow() peer.Flow { return peer.GroupFlow(rt.id) }

func (q *Request) owner() Owner { return Owner{q.Account, len(q.Body)} }

// try makes one attempt, and returns false if no server is available.
func (q *Request) try() bool {
	switch {
	case q.Route == nil && !q.requests.router.net.Reachable(q.Server):
		return false
	case q.Route == nil:
		q.requests.Ask(q.Server, q.Account, q.Subject, q.Body, max(time.Until(q.Until), RetryGap), q.handleOutcome)
		return true
	case q.Route.group.Status().Gone:
		q.Gone()
		return true
	case q.Here():
		q.Run()
		return true
	}
	to := q.Route.Nearest()
	if to == 0 {
		return false
	}
	kind := peer.KindRequest
	if leader, responsive := q.Route.remoteLeader(); leader != 0 && !responsive {
		kind = peer.KindPass
	}
	q.requests.send(q.Route.Flow(), kind, to, q.Account, q.Subject, q.Body, q.timeout(time.Now()), q.handleOutcome)
	return true
}

// timeout returns how long to wait for a reply. A read stops waiting LeaderTimeout before its deadline, to leave time
// for a retry. If the deadline is already closer than that, the read uses all the remaining time.
func (q *Request) timeout(now time.Time) time.Duration {
	if !q.Reads {
		return ReplyTimeout
	}
	left := max(q.Until.Sub(now), GatherTimeout)
	if left > LeaderTimeout {
		left -= LeaderTimeout
	}
	return left
}

func (q *Request) handleOutcome(o Outcome) {
	switch {
	case o.Verdict == Answered:
		q.Answered(o)
		return
	case o.Verdict == Lost && !q.Reads:
		return
	case q.Route == nil && (o.Verdict == NotHere || time.Now().After(q.Until)):
		q.Failed()
		return
	case o.Verdict == NotHere:
		q.Route.NotLeading(o.From) // A server that dropped its replica will never name a leader.
		q.Route.LeaderHint(o.Leader)
	}
	// Wait before retrying, because the server that was asked may need a moment to learn who the leader is.
	q.requests.RetryAfter(RetryGap, q.owner(), q.Until, q.Failed, q.try)
}
