package httpapi

import (
	"errors"
	"net/http"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// touch restarts a key's TTL, and answers like a get.
func (c *call) touch() (err error) {
	var q api.TouchRequest
	q.TTL, q.Message, err = c.rewriteParameters("a touch", "ttl and message")
	if err != nil {
		return err
	}
	c.ignoreViolations() // A user who may not send the request falls back to compare-and-swap.
	touched, err := c.touches.Touch(c.ctx, c.key, q)
	switch {
	case errors.Is(err, jetstream.ErrKeyNotFound):
		return failf(http.StatusNotFound, "key not found: %s", c.key)
	case natskv.HasCode(err, api.ErrIncrementOfLock.ErrCode):
		return failure{http.StatusConflict, err}
	case err != nil:
		return unlessUnknown(natskv.Violation(err))
	}
	c.setETag(touched.Revision)
	touched.Remaining.SetHeaders(c.w.Header().Set)
	c.writeValue(touched.Value)
	return nil
}
