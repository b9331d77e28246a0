package forward

import (
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/fields"
)

// Verdict says what came of a request that was sent to another server.
type Verdict byte

const (
	Answered Verdict = iota // the body is the reply
	NotHere                 // definite: nothing was done there; who leads follows, if known there
	Unsent                  // definite: the server cannot be reached
	Lost                    // nobody knows
)

// Outcome is the verdict with what belongs to it.
type Outcome struct {
	Verdict Verdict
	From    uint64
	Leader  uint64 // with NotHere
	Refused bool   // with Answered: the reply is a refusal
	Body    []byte // with Answered
}

// Requests sends API requests and their answers, and retries those that no server can answer yet. Retries run the handlers of
// the API, so they have a goroutine of their own, where they cannot delay the router's deadlines.
type Requests struct {
	router *Router
	serve  Server

	mu      sync.Mutex
	waiting []*waiting
	closed  bool

	wake  chan struct{}
	done  chan struct{}
	group sync.WaitGroup
}

// Server serves a request of another server's client: it ensures that Answer or Refer is called once. It returns false, and
// does nothing, for a request that it does not know.
type Server func(by Asker, account, subject string, body []byte) bool

// waiting is something that cannot be done yet, see Retry.
type waiting struct {
	until time.Time
	try   func() bool
	late  func()
}

// NewRequests lets a router carry API requests. It must be called before frames arrive.
func NewRequests(router *Router, serve Server) *Requests {
	r := &Requests{router: router, serve: serve, wake: make(chan struct{}, 1), done: make(chan struct{})}
	router.requests = r
	r.group.Go(r.run)
	return r
}

// Close ends the waiting. Nobody hears of the requests that are under way.
func (r *Requests) Close() {
	r.mu.Lock()
	r.closed = true
	r.waiting = nil
	r.mu.Unlock()
	close(r.done)
	r.group.Wait()
}

// Kick has what waits tried again: something has changed.
func (r *Requests) Kick() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// run tries again what waits, and gives up on what is late. It sleeps while nothing waits.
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
	return len(r.waiting) > 0
}

// waitingMax bounds what waits for leaders.
const waitingMax = 16384

// Retry tries, and if that fails tries again until a time; then it calls late. try reports whether it was taken care of; from then
// on it is somebody else's.
func (r *Requests) Retry(until time.Time, late func(), try func() bool) {
	if try() {
		return
	}
	r.mu.Lock()
	full := r.closed || len(r.waiting) >= waitingMax
	if !full {
		r.waiting = append(r.waiting, &waiting{until: until, try: try, late: late})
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
	all := r.waiting
	r.waiting = nil
	r.mu.Unlock()
	rest := slices.DeleteFunc(all, func(w *waiting) bool {
		if w.try() {
			return true
		}
		late := w.until.Before(now)
		if late {
			w.late()
		}
		return late
	})
	r.mu.Lock()
	r.waiting = append(rest, r.waiting...)
	r.mu.Unlock()
}

// Ask sends an API request to another server. done is called once, perhaps before Ask returns.
//
//	request: | id 8 | length-prefixed account, subject | body |
func (r *Requests) Ask(to uint64, account, subject string, body []byte, within time.Duration, done func(Outcome)) {
	r.send(peer.KindRequest, to, account, subject, body, within, done)
}

// PassesOn is the name in the greeting of a server that passes requests on to a leader.
const PassesOn = "passes_on"

func (r *Requests) send(kind peer.Kind, to uint64, account, subject string, body []byte, within time.Duration, done func(Outcome)) {
	head := fields.AppendBytes(fields.AppendBytes(make([]byte, 8, 16+len(account)+len(subject)), account), subject)
	end := asked(func(o Outcome) {
		select {
		case <-r.done:
		default:
			done(o)
		}
	})
	if r.router.ask(pending{to: to, deadline: time.Now().Add(within), call: end}, kind, head, body) != nil {
		end(Outcome{Verdict: Unsent, From: to})
	}
}

// asked waits for the outcome of a request.
type asked func(Outcome)

func (done asked) lost(to uint64) { done(Outcome{Verdict: Lost, From: to}) }

func (done asked) answered(from uint64, body []byte) error {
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

// Gather asks those of the servers that can be reached, and calls done with the replies that are no refusals. A server that does
// not answer soon is left out.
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
		r.Ask(id, account, subject, body, LookFor, func(o Outcome) {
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

// Asker is where the answer to a request from another server goes.
type Asker struct {
	Server uint64
	Pass   bool // it cannot reach the leader
	id     uint64
}

// receive takes a request of another server's client.
func (r *Requests) receive(from uint64, payload []byte, pass bool) error {
	d := fields.Reader{B: payload}
	by := Asker{Server: from, Pass: pass, id: d.Uint64()}
	account, subject := string(d.Bytes()), string(d.Bytes())
	if d.Bad {
		return ErrMalformed
	}
	if !r.serve(by, account, subject, d.B) {
		r.Refer(by, 0)
	}
	return nil
}

// Answer sends the reply to a request, and whether that is a refusal, to the server that asked.
//
//	answer: | id 8 | verdict 1 | leader 8, or refused 1 and body |
func (r *Requests) Answer(to Asker, refused bool, body []byte) {
	flag := byte(0)
	if refused {
		flag = 1
	}
	r.answer(to, body, byte(Answered), flag)
}

// Refer tells the server that asked that this one cannot answer, and who leads, 0 if that is not known.
func (r *Requests) Refer(to Asker, leader uint64) {
	r.answer(to, le.AppendUint64(nil, leader), byte(NotHere))
}

func (r *Requests) answer(to Asker, body []byte, verdict ...byte) {
	r.router.net.Reply(to.Server, peer.KindAnswer, append(le.AppendUint64(make([]byte, 0, 10), to.id), verdict...), body)
	r.router.net.Flush(to.Server)
}
