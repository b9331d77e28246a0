package httpapi

import (
	"context"
	"errors"
	"math"
	"net/http"
	"strconv"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/spool"
)

func (c *call) setETag(revision uint64) {
	// Header.Set would canonicalize the name to "Etag".
	c.w.Header()["ETag"] = []string{`"` + strconv.FormatUint(revision, 10) + `"`}
}

func conflict(e *natskv.Entry) error {
	if !e.Exists() {
		return failf(http.StatusPreconditionFailed, "key %s does not exist", e.Key)
	}
	return failf(http.StatusPreconditionFailed, "key %s exists, at revision %d", e.Key, e.Revision)
}

func (c *call) get() error {
	p, err := c.preconditions()
	if err != nil {
		return err
	}
	e, remaining, err := c.bucket.LastWithRemaining(c.ctx, c.key)
	switch {
	case err != nil:
		return err
	case !e.Exists():
		return failf(http.StatusNotFound, "key not found: %s", c.key)
	case p.evaluate(true, e.Revision) == http.StatusPreconditionFailed:
		return conflict(e)
	}
	c.setETag(e.Revision)
	remaining.SetHeaders(c.w.Header().Set)
	if p.evaluate(true, e.Revision) == http.StatusNotModified {
		c.w.WriteHeader(http.StatusNotModified)
		return nil
	}
	c.writeValue(e.Value)
	return nil
}

func (c *call) writeValue(value []byte) {
	c.w.Header().Set("Content-Type", "application/octet-stream")
	c.w.Header().Set("Content-Disposition", "attachment")
	c.w.Header().Set("Content-Length", strconv.Itoa(len(value)))
	_, _ = pieceWriter{c.w}.Write(value) // An error means that the client has disconnected.
}

func (c *call) put() error {
	if c.value == nil {
		c.value = sync.OnceValues(func() ([]byte, error) {
			return c.readBody("the value", "the server's max_payload", c.bucket.Conn().MaxPayload())
		})
	}
	value, err := c.value()
	if err != nil {
		return err
	}
	return c.write(&natskv.Entry{Key: c.key, Value: value})
}

// readBody returns the request's body. what and bound name the body and its limit in errors.
func (c *call) readBody(what, bound string, limit int64) ([]byte, error) {
	if encoding := c.r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" || c.r.Header.Get("Content-Range") != "" {
		return nil, failf(http.StatusBadRequest, "Content-Encoding and Content-Range are not supported: send the whole value as it is")
	}
	body, err := c.receive(limit)
	if errors.As(err, new(*http.MaxBytesError)) {
		return nil, failf(http.StatusRequestEntityTooLarge, "%s exceeds %s of %d bytes", what, bound, limit)
	} else if spool.OfDisk(err) {
		return nil, failf(http.StatusServiceUnavailable, "cannot buffer %s: %v", what, err)
	} else if err != nil {
		return nil, failf(http.StatusBadRequest, "cannot read %s: %v", what, err)
	}
	return body, nil
}

func (c *call) delete() error { return c.write(&natskv.Entry{Key: c.key, Operation: kv.Delete}) }

// write stores an entry. It evaluates preconditions on the key's latest entry, and then makes the write a
// compare-and-swap on that revision. After a conflict it evaluates them again.
func (c *call) write(e *natskv.Entry) error {
	p, err := c.preconditions()
	if err != nil {
		return err
	}
	if e.Header, err = c.keyHeader(e.Operation, p); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.h.Timeout)
	defer cancel()
	for first := true; ; first = false {
		expected, final, unmet := c.expectedRevision(ctx, p, first)
		if unmet != nil {
			if statusOf(unmet) != http.StatusPreconditionFailed || e.Header.Get(header.MsgID) == "" {
				return unmet
			}
			// An earlier attempt of this write may be what has changed the key. The server recognizes a duplicate
			// before it compares revisions, so an impossible revision asks for that and stores nothing.
			expected = new(uint64(math.MaxUint64))
		}
		revision, err := c.bucket.Write(ctx, e, expected)
		switch {
		case err == nil:
			c.setETag(revision)
			writeJSON(c.w, http.StatusOK, keyRecord{c.key, revision})
			return nil
		case !natskv.NoEffect(err):
			return unlessUnknown(err)
		case unmet != nil && natskv.WrongRevision(err):
			return unmet
		case !natskv.WrongRevision(err) || final:
			return c.bucket.ExplainUnanswered(ctx, err)
		}
	}
}

// expectedRevision returns the revision at which the preconditions hold, or nil if the request has none. final means
// that they hold at no other revision, so a conflict must not be retried.
func (c *call) expectedRevision(ctx context.Context, p preconditions, first bool) (expected *uint64, final bool, err error) {
	switch {
	case !p.match.given && !p.noneMatch.given:
		return nil, true, nil
	case !p.match.given && first: // If-None-Match holds for a key that was never written.
		return new(uint64), false, nil
	}
	var current *natskv.Entry
	err = c.attempt(ctx, func(ctx context.Context) (err error) {
		current, err = c.bucket.Last(ctx, c.key)
		return err
	})
	// With a single ETag, the read is needed only to detect a delete marker, because the server compares the revisions.
	// So go ahead with the write if the user may not read, or if the read was stale.
	if tags := p.match.revisions; len(tags) == 1 && p.evaluate(true, tags[0]) == 0 {
		if natskv.Denied(err) || err == nil && current.Revision < tags[0] {
			return &tags[0], true, nil
		}
	}
	if err != nil {
		return nil, false, err
	}
	if p.evaluate(current.Exists(), current.Revision) != 0 {
		return nil, false, conflict(current)
	}
	return &current.Revision, false, nil
}

// attempt runs fn so that a permission violation ends only fn, and not the request. It then returns the violation.
func (c *call) attempt(ctx context.Context, fn func(context.Context) error) error {
	ctx, deny := context.WithCancelCause(ctx)
	defer deny(nil)
	defer c.deny.Store(c.deny.Swap(&deny))
	err := fn(ctx)
	if denied := context.Cause(ctx); err != nil && errors.Is(denied, nats.ErrPermissionViolation) {
		return denied
	}
	return err
}

// ignoreViolations keeps a permission violation from ending the request, for calls that recover from one.
func (c *call) ignoreViolations() { c.deny.Store(new(context.CancelCauseFunc(func(error) {}))) }
