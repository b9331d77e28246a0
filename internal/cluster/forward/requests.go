package forward

import (
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// Verdict classifies the outcome of a request sent to another server.
type Verdict byte

const (
	Answered Verdict = iota // the body is the reply
	NotHere                 // definite: that server did nothing; it names the leader if it knows one
	Unsent                  // definite: the server is unreachable
	Lost                    // the outcome is unknown
)

// Outcome is a verdict and its details.
type Outcome struct {
	Verdict Verdict
	From    uint64
	Leader  uint64 // with NotHere
	Refused bool   // with Answered: the reply is a refusal
	Body    []byte // with Answered
}

// Requests forwards API requests and replies, and retries requests that no server can serve yet. Retries run API
// handlers, so they have their own goroutine and cannot delay the router's deadlines.
type Requests struct {
	Log    *slog.Logger    // for the panics of retries; set before the first request
	Memory *budget.Counter // bounds the retries of all accounts; may be set likewise

	router *Router
	serve  Handler

	mu      sync.Mutex
	retries []*pendingRetry
	held    map[string]retryLoad // by account
	closed  bool

	wake  chan struct{}
	done  chan struct{}
	group sync.WaitGroup
}

// Handler serves a request forwarded by another server, and must cause exactly one call of Answer or Refer. For an
// unknown request it does nothing and returns false.
type Handler func(by Origin, account, subject string, body []byte) bool

// pendingRetry is an operation waiting for its next attempt; see Retry.
type pendingRetry struct {
	owner       Owner
	from, until time.Time
	try         func() bool
	late        func()
}

// Owner identifies the account to which a pending retry is charged, and the bytes of memory that the retry holds.
type Owner struct {
	Account string
	Bytes   int
}

// retryOverhead is the memory of a pending retry beyond its request.
const retryOverhead = 512

func (o Owner) cost() int64 { return int64(o.Bytes + retryOverhead) }

type retryLoad struct{ count, bytes int }

// NewRequests adds API request forwarding to a router. It must be called before frames arrive.
func NewRequests(router *Router, serve Handler) *Requests {
	r := &Requests{router: router, serve: serve, held: make(map[string]retryLoad), wake: make(chan struct{}, 1), done: make(chan struct{})}
	router.requests = r
	r.group.Go(r.run)
	return r
}

// Close stops retrying. Callbacks of in-flight requests are not called.
func (r *Requests) Close() {
	r.mu.Lock()
	r.closed = true
	r.retries = nil
	r.mu.Unlock()
	close(r.done)
	r.group.Wait()
}

// Kick triggers an immediate retry of the pending operations, for example after a leader change.
func (r *Requests) Kick() { loop.Wake(r.wake) }

// run retries pending operations and expires overdue ones. It sleeps while there are none.
func (r *Requests) run() {
	ticker := time.NewTicker(RetryGap)
	defer ticker.Stop()
	for {
		tick := ticker.C
		if !r.busy() {
			tick = nil
		}
		select {
		case <-r.done:
			return
		case <-r.wake:
		case <-tick:
		}
		r.retryAll(time.Now())
	}
}

func (r *Requests) busy() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.retries) > 0
}

// Bounds on the pending retries of one account.
const (
	retriesMax    = 16384
	retryBytesMax = 64 << 20
)

// Retry calls try repeatedly until try returns true, meaning that the operation needs no further attempt. If the
// deadline passes first, or the account has too many pending retries, Retry gives up and invokes the late callback.
func (r *Requests) Retry(by Owner, until time.Time, late func(), try func() bool) {
	if !try() {
		r.RetryAfter(0, by, until, late, try)
	}
}

// RetryAfter is like Retry, but makes the first attempt after a delay.
func (r *Requests) RetryAfter(delay time.Duration, by Owner, until time.Time, late func(), try func() bool) {
	r.mu.Lock()
	load := r.held[by.Account]
	full := r.closed || load.count >= retriesMax || load.bytes >= retryBytesMax
	full = full || !r.Memory.Fits(int64(load.bytes+load.count*retryOverhead), by.cost())
	if !full {
		r.Memory.Add(by.cost())
		r.held[by.Account] = retryLoad{load.count + 1, load.bytes + by.Bytes}
		r.retries = append(r.retries, &pendingRetry{owner: by, from: time.Now().Add(delay), until: until, try: try, late: late})
	}
	r.mu.Unlock()
	if full {
		late()
		return
	}
	r.Kick()
}

func (r *Requests) retryAll(now time.Time) {
	r.mu.Lock()
	all := r.retries
	r.retries = nil
	r.mu.Unlock()
	rest := slices.DeleteFunc(all, func(w *pendingRetry) bool {
		over := r.attempt(w, now)
		if over {
			r.release(w.owner)
		}
		return over
	})
	r.mu.Lock()
	r.retries = append(rest, r.retries...)
	r.mu.Unlock()
}

// attempt runs a pending operation once and reports whether it is over.
func (r *Requests) attempt(w *pendingRetry, now time.Time) (over bool) {
	defer panics.ContainAnd(r.Log, "request retry", func() { over = true })
	if !now.Before(w.from) && w.try() {
		return true
	}
	if over = w.until.Before(now); over {
		w.late()
	}
	return over
}

func (r *Requests) release(by Owner) {
	r.Memory.Add(-by.cost())
	r.mu.Lock()
	defer r.mu.Unlock()
	if load := r.held[by.Account]; load.count > 1 {
		r.held[by.Account] = retryLoad{load.count - 1, load.bytes - by.Bytes}
	} else {
		delete(r.held, by.Account)
	}
}

// Ask sends an API request to another server. done is called once, perhaps before Ask returns.
//
//	request: | id 8 | length-prefixed account, subject | body |
func (r *Requests) Ask(to uint64, account, subject string, body []byte, within time.Duration, done func(Outcome)) {
	r.send(peer.FlowRequests, peer.KindRequest, to, account, subject, body, within, done)
}

// Notify sends a request whose outcome does not matter. It precedes the requests that are later forwarded to that server
// on the route.
func (r *Requests) Notify(to uint64, route *Route, account, subject string) {
	r.send(route.Flow(), peer.KindRequest, to, account, subject, nil, GatherTimeout, func(Outcome) {})
}

func (r *Requests) send(flow peer.Flow, kind peer.Kind, to uint64, account, subject string, body []byte, within time.Duration, done func(Outcome)) {
	head := fields.AppendBytes(fields.AppendBytes(make([]byte, 8, 16+len(account)+len(subject)), account), subject)
	end := requestCall(func(o Outcome) {
		defer panics.Contain(r.Log, "forwarded request")
		select {
		case <-r.done:
		default:
			done(o)
		}
	})
	if r.router.send(pending{to: to, deadline: time.Now().Add(within), call: end}, flow, kind, head, body) != nil {
		end(Outcome{Verdict: Unsent, From: to})
	}
}

// requestCall receives the outcome of a request.
type requestCall func(Outcome)

func (done requestCall) lost(to uint64) { done(Outcome{Verdict: Lost, From: to}) }

func (done requestCall) answered(from uint64, body []byte) error {
	o := Outcome{Verdict: Verdict(body[0]), From: from}
	switch body = body[1:]; {
	case o.Verdict == Answered && len(body) > 0:
		o.Refused, o.Body = body[0] != 0, body[1:]
	case o.Verdict == NotHere && len(body) == 8:
		o.Leader = le.Uint64(body)
	default:
		return ErrMalformed
	}
	done(o)
	return nil
}

// Gather sends a request to each reachable server and calls done with the successful replies. It omits servers that do
// not answer within GatherTimeout.
func (r *Requests) Gather(all []uint64, account, subject string, body []byte, done func([]Outcome)) {
	var servers []uint64
	for _, id := range all {
		if r.router.net.Reachable(id) {
			servers = append(servers, id)
		}
	}
	if len(servers) == 0 {
		done(nil)
		return
	}
	var mu sync.Mutex
	var got []Outcome
	left := len(servers)
	for _, id := range servers {
		r.Ask(id, account, subject, body, GatherTimeout, func(o Outcome) {
			mu.Lock()
			if o.Verdict == Answered && !o.Refused {
				got = append(got, o)
			}
			left--
			last := left == 0
			mu.Unlock()
			if last {
				done(got)
			}
		})
	}
}

// Origin identifies a forwarded request and the server that awaits its reply.
type Origin struct {
	Server uint64
	Pass   bool // the sender cannot reach the leader, and asks this server to relay the request
	id     uint64
}

// receive handles a request forwarded by another server.
func (r *Requests) receive(from uint64, payload []byte, pass bool) error {
	d := fields.Reader{B: payload}
	by := Origin{Server: from, Pass: pass, id: d.Uint64()}
	account, subject := string(d.Bytes()), string(d.Bytes())
	if d.Bad {
		return ErrMalformed
	}
	if !r.serve(by, account, subject, d.B) {
		r.Refer(by, 0)
	}
	return nil
}

// Answer sends the reply to a forwarded request. refused marks an error reply.
//
//	answer: | id 8 | verdict 1 | leader 8, or refused 1 and body |
func (r *Requests) Answer(to Origin, refused bool, body []byte) {
	flag := byte(0)
	if refused {
		flag = 1
	}
	r.answer(to, body, byte(Answered), flag)
}

// Refer replies that this server cannot serve the request, and names the leader (0 if unknown).
func (r *Requests) Refer(to Origin, leader uint64) {
	r.answer(to, le.AppendUint64(nil, leader), byte(NotHere))
}

func (r *Requests) answer(to Origin, body []byte, verdict ...byte) {
	r.router.net.Reply(to.Server, peer.KindAnswer, append(le.AppendUint64(make([]byte, 0, 10), to.id), verdict...), body)
	r.router.net.Flush(to.Server)
}
