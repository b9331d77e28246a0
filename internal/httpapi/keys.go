package httpapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// condition is an If-Match or If-None-Match header.
type condition struct {
	given    bool
	revision uint64 // the revision in the ETag; 0 if the header is "*"
}

func (c condition) matches(e *natskv.Entry) bool {
	return e.Exists() && (c.revision == 0 || c.revision == e.Revision)
}

// conditions parses the request's preconditions. It rejects those that it could not enforce.
func (c *call) conditions() (match, noneMatch condition, err error) {
	parse := func(name string) (condition, error) {
		values := c.r.Header.Values(name)
		text := strings.Join(values, ",")
		if len(values) == 0 || text == "*" {
			return condition{given: text == "*"}, nil
		}
		revision, err := strconv.ParseUint(strings.Trim(text, `"`), 10, 64)
		if err != nil || revision == 0 {
			return condition{}, failf(http.StatusBadRequest, `invalid %s %q: use * or one ETag, such as "7"`, name, text)
		}
		return condition{true, revision}, nil
	}
	if match, err = parse("If-Match"); err == nil {
		noneMatch, err = parse("If-None-Match")
	}
	return match, noneMatch, err
}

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
	match, noneMatch, err := c.conditions()
	if err != nil {
		return err
	}
	e, err := c.bucket.Last(c.ctx, c.key)
	switch {
	case err != nil:
		return err
	case !e.Exists():
		return failf(http.StatusNotFound, "key not found: %s", c.key)
	case match.given && !match.matches(e):
		return c.conflict(e)
	}
	c.setETag(e.Revision)
	if noneMatch.given && noneMatch.matches(e) {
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

// write stores an entry under the request's preconditions, each of which becomes a compare-and-swap.
func (c *call) write(e *natskv.Entry) error {
	match, noneMatch, err := c.conditions()
	switch {
	case err != nil:
		return err
	case noneMatch.given && (match.given || noneMatch.revision != 0):
		return failf(http.StatusBadRequest, "a write accepts either If-Match or If-None-Match: *")
	}
	var expected *uint64
	if match.given || noneMatch.given {
		expected = &match.revision
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.h.Timeout)
	defer cancel()
	// "If-Match: *" and "If-None-Match: *" test whether the key exists. Both read the key's latest entry, which may be
	// a delete marker, and then compare-and-swap on its revision. On the first attempt, "If-None-Match: *" skips the
	// read and expects revision 0, which is that of a key that was never written.
	for read := match.given && match.revision == 0; ; read = true {
		if read {
			current, err := c.bucket.Last(ctx, c.key)
			if err != nil {
				return err
			}
			if current.Exists() != match.given {
				return c.conflict(current)
			}
			expected = &current.Revision
		}
		revision, err := c.bucket.Write(ctx, e, expected)
		switch {
		case err == nil:
			c.setETag(revision)
			writeJSON(c.w, http.StatusOK, keyRecord{c.key, revision})
			return nil
		case !natskv.Rejected(err):
			return failf(http.StatusGatewayTimeout, "the outcome of the write is unknown: %v", err)
		case !natskv.Conflict(err) || match.revision != 0:
			return err
		}
	}
}
