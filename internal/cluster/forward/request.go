package forward

import (
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// Request is a request about a stream that is answered here as soon as it can be, or else by another server.
type Request struct {
	Route   *Route
	Account string
	Subject string
	Body    []byte
	Reads   bool // it may be sent again when its outcome is unknown
	Until   time.Time

	Here     func() bool   // this server can answer it
	Run      func()        // answer it here
	Gone     func()        // the stream was deleted
	Answered func(Outcome) // by another server
	Failed   func()        // definitely not done; nothing is called when that is not certain

	requests *Requests
}

// Do has a request answered, here or by another server.
func (r *Requests) Do(q *Request) {
	q.requests = r
	r.Retry(q.Until, q.Failed, q.try)
}

// try gets the request on its way, if there is one.
func (q *Request) try() bool {
	switch {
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
	if leader, responsive := q.Route.remoteLeader(); leader != 0 && !responsive && q.Route.router.net.Told(to, PassesOn) != nil {
		kind = peer.KindPass
	}
	q.requests.send(kind, to, q.Account, q.Subject, q.Body, q.patience(time.Now()), q.heard)
	return true
}

// patience is how long to wait for an answer. The first try of a read is short, to leave HoldFor for a second one.
func (q *Request) patience(now time.Time) time.Duration {
	if !q.Reads {
		return AskFor
	}
	left := max(q.Until.Sub(now), LookFor)
	if left > HoldFor {
		left -= HoldFor
	}
	return left
}

func (q *Request) heard(o Outcome) {
	switch {
	case o.Verdict == Answered:
		q.Answered(o)
		return
	case o.Verdict == Lost && !q.Reads:
		return
	case o.Verdict == NotHere:
		q.Route.NotLeading(o.From) // If it has given up its replica it names nobody, and never will.
		q.Route.LeaderHint(o.Leader)
	}
	// Not at once: the server that was asked needs a moment to learn who leads.
	again := time.Now().Add(RetryGap)
	q.requests.Retry(q.Until, q.Failed, func() bool { return time.Now().After(again) && q.try() })
}
