package httpapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

func (c *call) setETag(revision uint64) {
	// Header.Set would canonicalize the name to "Etag".
	c.w.Header()["ETag"] = []string{`"` + strconv.FormatUint(revision, 10) + `"`}
}

func (c *call) conflict(e *natskv.Entry) error {
	if !e.Exists() {
		return failf(http.StatusPreconditionFailed, "key %s does not exist", c.key)
	}
	return failf(http.StatusPreconditionFailed, "key %s exists, at revision %d", c.key, e.Revision)
}

func (c *call) get() error {
	p, err := c.preconditions()
	if err != nil {
		return err
	}
	e, err := c.bucket.Last(c.ctx, c.key)
	switch {
	case err != nil:
		return err
	case !e.Exists():
		return failf(http.StatusNotFound, "key not found: %s", c.key)
	case p.evaluate(true, e.Revision) == http.StatusPreconditionFailed:
		return c.conflict(e)
	}
	c.setETag(e.Revision)
	if p.evaluate(true, e.Revision) == http.StatusNotModified {
		c.w.WriteHeader(http.StatusNotModified)
		return nil
	}
	c.w.Header().Set("Content-Type", "application/octet-stream")
	c.w.Header().Set("Content-Disposition", "attachment")
	c.w.Header().Set("Content-Length", strconv.Itoa(len(e.Value)))
	limitWrite(c.w)
	_, _ = c.w.Write(e.Value) // An error means that the client has disconnected.
	return nil
}

func (c *call) put() error {
	if encoding := c.r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" || c.r.Header.Get("Content-Range") != "" {
		return failf(http.StatusBadRequest, "Content-Encoding and Content-Range are not supported: send the whole value as it is")
	}
	limit := c.bucket.Conn().MaxPayload()
	value, err := io.ReadAll(http.MaxBytesReader(c.w, c.r.Body, limit))
	if errors.As(err, new(*http.MaxBytesError)) {
		return failf(http.StatusRequestEntityTooLarge, "the value exceeds the server's max_payload of %d bytes", limit)
	} else if err != nil {
		return failf(http.StatusBadRequest, "cannot read the value: %v", err)
	}
	return c.write(&natskv.Entry{Key: c.key, Value: value})
}

func (c *call) delete() error { return c.write(&natskv.Entry{Key: c.key, Operation: kv.Delete}) }

// writeHeader returns the NATS headers for the parameters ttl and message.
func (c *call) writeHeader() (nats.Header, error) {
	h, cfg := nats.Header{}, &c.bucket.Info.Config
	if cfg.Mirror != nil && len(c.query) > 0 { // Whether the write would honor them depends on the origin's settings.
		return nil, failf(http.StatusBadRequest, "bucket %s is a mirror: send a write with ttl or message to its origin", c.bucket.Name)
	}
	if text := c.query.Get("ttl"); c.query.Has("ttl") {
		ttl, err := time.ParseDuration(text)
		if seconds, errSeconds := strconv.ParseUint(text, 10, 32); errSeconds == nil {
			ttl, err = time.Duration(seconds)*time.Second, nil
		}
		switch shortest := natskv.ShortestTTL(cfg); {
		case err != nil || ttl < time.Second || ttl%time.Second != 0:
			return nil, failf(http.StatusBadRequest, "invalid ttl %q: use whole seconds, as in 90, 90s or 1h30m", text)
		case !cfg.AllowMsgTTL || ttl < shortest:
			return nil, failf(http.StatusBadRequest, "bucket %s does not allow a TTL of %v; to allow it: cleat kv edit %[1]s --marker-ttl 1s", c.bucket.Name, ttl)
		}
		h.Set(jetstream.MsgTTLHeader, ttl.String())
	}
	switch message := c.query.Get("message"); {
	case message == "":
	case !api.ValidMessage(message) || !utf8.ValidString(message):
		return nil, failf(http.StatusBadRequest, "invalid message: use one line of at most %d bytes", api.MessageBytesMax)
	case cfg.Metadata[api.MetadataAudit] != "true":
		return nil, failf(http.StatusBadRequest, "a message needs an audited bucket; to enable audit: cleat kv edit %s --audit", c.bucket.Name)
	default:
		h.Set(api.HeaderMessage, message)
	}
	return h, nil
}

// write stores an entry. It evaluates preconditions on the key's latest entry, and then makes the write a
// compare-and-swap on that revision. After a conflict it evaluates them again.
func (c *call) write(e *natskv.Entry) error {
	p, err := c.preconditions()
	if err != nil {
		return err
	}
	if e.Header, err = c.writeHeader(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.h.Timeout)
	defer cancel()
	for first := true; ; first = false {
		expected, final, err := c.expectedRevision(ctx, p, first)
		if err != nil {
			return err
		}
		revision, err := c.bucket.Write(ctx, e, expected)
		switch {
		case err == nil:
			c.setETag(revision)
			writeJSON(c.w, http.StatusOK, keyRecord{c.key, revision})
			return nil
		case !natskv.Rejected(err):
			return failf(http.StatusGatewayTimeout, "the outcome of the write is unknown: %v", err)
		case !natskv.Conflict(err) || final:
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
		return nil, false, c.conflict(current)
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
