package httpapi

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	lockRenewalsPerTTL = 5
	lockRetryPause     = 100 * time.Millisecond
)

// lockRecord is the reply to every lock request.
type lockRecord struct {
	ID     string  `json:"id"`
	State  string  `json:"state"`
	Token  uint64  `json:"token,omitempty"`
	Lease  string  `json:"lease,omitempty"`
	Reason string  `json:"reason,omitempty"`
	Valid  float64 `json:"valid_seconds,omitempty"` // the lease lasts at least this long from when the request was sent
	Epoch  string  `json:"epoch"`
	Hint   string  `json:"hint,omitempty"`
	Error  string  `json:"error,omitempty"` // with status 503, as in every reply with that status
}

var lockStatuses = map[string]int{
	api.LockHeld: http.StatusOK, api.LockReleased: http.StatusOK, api.LockBusy: http.StatusConflict, api.LockLost: http.StatusGone,
}

// contender is the state of one lock request.
type contender struct {
	*call
	id      string
	waiting int // the HTTP status if the request ends with the contender in the queue
	known   api.LockResponse
	began   time.Time
	renewed time.Duration // when the last confirmed renewal was sent, after began
}

func (c *call) contender(id string) (*contender, error) {
	if id == "" || len(id) > api.LockIDBytesMax || !utf8.ValidString(id) {
		return nil, failf(http.StatusBadRequest, "invalid id: use the contender's unique text of 1 to %d bytes", api.LockIDBytesMax)
	}
	return &contender{call: c, id: id, waiting: http.StatusConflict, began: time.Now()}, nil
}

// request sends a lock request whose reply the server may delay by hold.
func (c *contender) request(ctx context.Context, subject string, hold time.Duration, request, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, c.h.Timeout+hold)
	defer cancel()
	body, _ := json.Marshal(request) // It holds only strings and numbers.
	m, err := c.js.Conn().RequestWithContext(ctx, api.Prefix+api.LockSubject+subject, body)
	if err != nil {
		return err
	}
	return natskv.DecodeReply(m.Data, reply)
}

// send makes a request about the contender's key, and records the reply.
func (c *contender) send(ctx context.Context, verb string, hold time.Duration, request any) error {
	var reply api.LockResponse
	err := c.request(ctx, verb+"."+c.bucket.Name+"."+c.key, hold, request, &reply)
	if err == nil {
		c.known = reply
	}
	return err
}

func (c *contender) renew(ctx context.Context) error {
	var reply api.LockRenewResponse
	sent := time.Since(c.began)
	err := c.request(ctx, "RENEW."+c.bucket.Name, 0, api.LockRenewRequest{Locks: []api.LockContender{{Key: c.key, ID: c.id}}}, &reply)
	if err == nil && len(reply.Locks) == 1 {
		c.known, c.renewed = api.LockResponse{LockStatus: reply.Locks[0], Epoch: reply.Epoch}, sent
	}
	return err
}

// respond writes the contender's state, unless its last request has failed with err.
func (c *contender) respond(err error) error {
	switch {
	case natskv.HasCode(err, api.ErrLockUnsupported.ErrCode):
		return failure{http.StatusPreconditionFailed, err}
	case natskv.HasCode(err, api.ErrLockLimit.ErrCode):
		return failure{http.StatusTooManyRequests, err}
	case err != nil:
		return unlessUnknown(err)
	}
	k := c.known
	record := lockRecord{ID: c.id, State: k.State, Token: k.Token, Lease: k.Lease, Reason: k.Reason, Epoch: k.Epoch, Hint: k.Hint}
	if ttl, ok := api.ParseLeaseID(k.Lease); ok {
		record.Valid = (c.renewed + ttl).Truncate(time.Millisecond).Seconds()
	}
	status := cmp.Or(lockStatuses[k.State], http.StatusBadGateway)
	if k.State == api.LockWaiting {
		status = c.waiting
	}
	if status == http.StatusServiceUnavailable {
		record.Error = cmp.Or(k.Hint, "the wait ended without the lock; repeat the request with this id to keep your place")
		record.Hint = ""
		c.w.Header().Set("Retry-After", "1")
	}
	writeJSON(c.w, status, record)
	return nil
}

// acquireRequest parses an acquire. wait is how long the caller is prepared to wait.
func (c *call) acquireRequest() (q api.LockAcquireRequest, wait time.Duration, err error) {
	q, wait = api.LockAcquireRequest{ID: c.query.Get("id"), Epoch: c.query.Get("epoch"), Try: c.query.Has("try")}, api.LockWaitMax
	if !c.query.Has("id") {
		q.ID = rand.Text()
	}
	if q.Try && (c.query.Has("wait") || c.query.Get("try") != "" && c.query.Get("try") != "true") {
		return q, 0, failf(http.StatusBadRequest, "try takes no value, and excludes wait")
	}
	if c.query.Has("ttl") {
		if q.TTL, err = parseTTL(c.query.Get("ttl")); err != nil {
			return q, 0, err
		}
	}
	if q.Try {
		wait = 0
	} else if text := c.query.Get("wait"); c.query.Has("wait") {
		if wait, err = time.ParseDuration(text); err != nil || wait < 0 || wait > api.LockWaitMax {
			return q, 0, failf(http.StatusBadRequest, "invalid wait %q: use a duration from 0s to 1h", text)
		}
	}
	q.Data, err = c.readBody("the value", "a lock's limit", api.LockValueBytesMax)
	return q, wait, err
}

func (c *call) acquireLock() error {
	q, wait, err := c.acquireRequest()
	if err != nil {
		return err
	}
	l, err := c.contender(q.ID)
	if err != nil {
		return err
	}
	// Only a caller that has limited its wait expects a successful status without the lock.
	if c.query.Has("wait") {
		l.waiting = http.StatusAccepted
	} else if !q.Try {
		l.waiting = http.StatusServiceUnavailable
	}
	// The acquire must be answered even if the caller hangs up, so that it can be undone.
	detached, cancel := context.WithCancel(context.WithoutCancel(c.ctx))
	defer cancel()
	defer context.AfterFunc(c.ctx, func() {
		if c.r.Context().Err() == nil { // A permission was denied, so no reply will come.
			cancel()
		}
	})()
	if err = l.send(detached, "ACQUIRE", 0, q); err == nil {
		err = l.await(wait)
	}
	if err = cmp.Or(err, c.ctx.Err()); err != nil && l.known.Lease != "" {
		// If this fails, the lease expires.
		_ = l.send(context.WithoutCancel(c.ctx), "RELEASE", 0, api.LockReleaseRequest{ID: l.id, Abandon: l.known.Lease})
	}
	return l.respond(err)
}

// await renews a waiter's lease until its state changes, the time is up, or the server stops. A caller that has not limited
// its wait also learns at once that the key holds data.
func (c *contender) await(wait time.Duration) error {
	ctx, cancel := context.WithTimeout(c.ctx, wait)
	defer cancel()
	defer context.AfterFunc(c.h.Stopping, cancel)()
	ttl, _ := api.ParseLeaseID(c.known.Lease)
	for c.known.State == api.LockWaiting && ctx.Err() == nil {
		if c.known.Reason == api.LockReasonOccupied && !c.query.Has("wait") {
			return nil
		}
		var err error
		if hold := c.renewed + ttl/lockRenewalsPerTTL - time.Since(c.began); hold > 0 {
			err = c.send(ctx, "WAIT", hold, api.LockWaitRequest{ID: c.id, Lease: c.known.Lease, Wait: min(hold, wait)})
		} else {
			err = c.renew(ctx)
		}
		switch {
		case err == nil, ctx.Err() != nil:
		case !natskv.Temporary(err) || c.js.Conn().IsClosed():
			return err
		default:
			loop.Sleep(ctx, lockRetryPause)
		}
	}
	return nil
}

func (c *call) renewLock() error {
	l, err := c.contender(c.query.Get("id"))
	if err != nil {
		return err
	}
	return l.respond(l.renew(c.ctx))
}

func (c *call) releaseLock() error {
	l, err := c.contender(c.query.Get("id"))
	if err != nil {
		return err
	}
	q := api.LockReleaseRequest{ID: l.id, Final: c.query.Has("final")}
	if text := c.query.Get("final"); text != "" && text != "true" {
		return failf(http.StatusBadRequest, "final takes no value")
	}
	if text := c.query.Get("token"); c.query.Has("token") {
		q.Token, err = strconv.ParseUint(text, 10, 64)
		if err != nil || q.Token == 0 {
			return failf(http.StatusBadRequest, "invalid token %q: use the number in the reply that granted the lock", text)
		}
	}
	return l.respond(l.send(c.ctx, "RELEASE", 0, q))
}
