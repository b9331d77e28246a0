package monitor

import (
	"bytes"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/sys/preauth"
)

// The monitoring port needs no credentials, so the time spent serving it is bounded. There are two classes of requests:
// those for replica digests, and the rest. Requests of one class run one at a time and share a time budget. When the
// budget is used up they wait, and when too many are waiting they get status 429.
const (
	throttleShare   = 10              // a class may use 1/throttleShare of the elapsed time
	throttleBurst   = 5 * time.Second // unused budget that a class may accumulate
	throttleWaitMax = 15 * time.Second
	throttleQueue   = 64
)

// throttle is the budget of one class of requests.
type throttle struct {
	turn    chan struct{} // held by the running request, which owns paidOff
	waiting atomic.Int32
	paidOff time.Time // when the budget will have covered the work done so far
}

func newThrottle() *throttle { return &throttle{turn: make(chan struct{}, 1)} }

// do calls work once no other request of this class is running and the class is within its share of the server's time
// (see throttleShare). It returns false without calling work if too many requests are waiting, the wait is too long, or
// r is canceled. work must not write to the client, because a slow reader would then block other requests.
func (t *throttle) do(r *http.Request, work func()) bool {
	defer t.waiting.Add(-1)
	if t.waiting.Add(1) > throttleQueue {
		return false
	}
	giveUp := time.NewTimer(throttleWaitMax)
	defer giveUp.Stop()
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-giveUp.C:
		return false
	case <-r.Context().Done():
		return false
	}
	if wait := time.Until(t.paidOff.Add(-throttleBurst * throttleShare)); wait > 0 {
		select {
		case <-time.After(wait):
		case <-giveUp.C:
			return false
		case <-r.Context().Done():
			return false
		}
	}
	begun := time.Now()
	work()
	if t.paidOff.Before(begun) {
		t.paidOff = begun
	}
	t.paidOff = t.paidOff.Add(time.Since(begun) * throttleShare)
	return true
}

// throttled limits the time that h may spend on requests. Requests for replica digests get a separate budget, so that a
// flood of one kind of request does not starve the others.
func throttled(h http.Handler) http.Handler {
	plain, digests := newThrottle(), newThrottle()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t := plain
		if r.URL.Query().Has("digest") {
			t = digests
		}
		reply := &bufferedReply{ResponseWriter: w, code: http.StatusOK}
		if !t.do(r, func() { h.ServeHTTP(reply, r) }) {
			w.Header().Set("Retry-After", "10")
			http.Error(w, "too many expensive monitoring requests; try again later", http.StatusTooManyRequests)
			return
		}
		defer preauth.RequestTicket(r).HoldOutput(reply.body.Cap())()
		w.WriteHeader(reply.code)
		_, _ = w.Write(reply.body.Bytes()) // A client that has gone needs no answer.
	})
}

// bufferedReply buffers the status and the body of a response, so that they can be sent later.
type bufferedReply struct {
	http.ResponseWriter
	code int
	body bytes.Buffer
}

func (b *bufferedReply) WriteHeader(code int)        { b.code = code }
func (b *bufferedReply) Write(p []byte) (int, error) { return b.body.Write(p) }
