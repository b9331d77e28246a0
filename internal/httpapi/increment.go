package httpapi

import (
	"net/http"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// counterRecord is the reply to an increment.
type counterRecord struct {
	keyRecord
	Value int64 `json:"value"`
}

func (c *call) increment() error {
	q, err := c.incrementRequest()
	if err != nil {
		return err
	}
	c.ignoreViolations() // A user who may not send the request falls back to compare-and-swap.
	counted, err := c.counters.Increment(c.ctx, c.key, q)
	switch {
	case natskv.HasCode(err, api.ErrNotInteger.ErrCode, api.ErrIncrementOverflow.ErrCode, api.ErrIncrementOfLock.ErrCode):
		return failure{http.StatusConflict, err}
	case natskv.HasCode(err, api.ErrNoMessageFound.ErrCode):
		return failf(http.StatusNotFound, "key not found: %s", c.key)
	case err != nil:
		return unlessUnknown(natskv.Violation(err))
	}
	c.setETag(counted.Revision)
	counted.Remaining.SetHeaders(c.w.Header().Set)
	writeJSON(c.w, http.StatusOK, counterRecord{keyRecord{c.key, counted.Revision}, counted.Value})
	return nil
}

func (c *call) incrementRequest() (q api.IncrementRequest, err error) {
	q.TTL, q.Message, err = c.rewriteParameters("an increment", "amount, ttl, keep_expiry, must_exist and message")
	if err == nil {
		q.KeepExpiry, err = c.flag("keep_expiry")
	}
	if err == nil {
		q.MustExist, err = c.flag("must_exist")
	}
	if err != nil || !c.query.Has("amount") {
		return q, err
	}
	amount, err := strconv.ParseInt(c.query.Get("amount"), 10, 64)
	if err != nil {
		return q, failf(http.StatusBadRequest, "invalid amount %q: use a 64-bit integer, as in 5 or -5", c.query.Get("amount"))
	}
	q.Amount = &amount
	return q, nil
}

// rewriteParameters reads the parameters that an increment and a touch share. It refuses a body and the headers of a put,
// because ignoring them would store another value than the client means, or make it believe that a retry is safe.
func (c *call) rewriteParameters(request, parameters string) (ttl time.Duration, message string, err error) {
	refused := append([]string{"If-Match", "If-None-Match", header.MsgID, header.TTL, api.HeaderLease, api.HeaderMessage}, conditionHeaders...)
	if err := c.refuseHeaders("the parameters "+parameters+", or a put", refused...); err != nil {
		return 0, "", err
	}
	n, _ := c.r.Body.Read(make([]byte, 1))
	c.hasBody = c.hasBody || n > 0
	if c.hasBody {
		return 0, "", failf(http.StatusBadRequest, "%s has no body: use the parameters %s", request, parameters)
	}
	if c.bucket.Info.Config.Mirror != nil && (c.query.Has("ttl") || c.query.Has("message")) {
		return 0, "", c.mirrorRefusal()
	}
	if c.query.Has("ttl") {
		h := nats.Header{}
		if err := c.setTTL(h, c.query.Get("ttl")); err != nil {
			return 0, "", err
		}
		ttl = header.ParseTTL(h.Get(header.TTL))
	}
	message, err = c.message()
	return ttl, message, err
}
