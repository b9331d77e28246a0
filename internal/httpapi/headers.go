package httpapi

import (
	"net/http"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// replacedHeaders are the NATS headers for which HTTP has its own means. Ignoring one would store something else than
// the client has asked for.
var replacedHeaders = []struct{ name, instead string }{
	{header.TTL, "the parameter ttl"},
	{api.HeaderMessage, "the parameter message"},
	{header.ExpectedSubjectSeq, "If-Match"},
	{header.ExpectedSeq, "a transaction"},
	{header.ExpectedMsgID, "a transaction"},
	{header.BatchID, "a transaction"},
	{header.Operation, "DELETE or a transaction"},
	{header.Rollup, "a purge in a transaction"},
}

// writeHeader returns the NATS headers for the request's headers and its parameters ttl and message.
func (c *call) writeHeader() (nats.Header, error) {
	if c.bucket.Info.Config.Mirror != nil && len(c.query) > 0 { // Whether the write would honor them depends on the origin's settings.
		return nil, failf(http.StatusBadRequest, "bucket %s is a mirror: send a write with ttl or message to its origin", c.bucket.Name)
	}
	for _, r := range replacedHeaders {
		if c.r.Header.Get(r.name) != "" {
			return nil, failf(http.StatusBadRequest, "the header %s is not supported: use %s", r.name, r.instead)
		}
	}
	h := nats.Header{}
	for _, name := range []string{header.MsgID, api.HeaderLease} {
		switch values := c.r.Header.Values(name); {
		case len(values) == 0:
		case len(values) > 1 || strings.TrimSpace(values[0]) == "": // Usually a shell variable that was not set.
			return nil, failf(http.StatusBadRequest, "the header %s is empty or repeated", name)
		default:
			h.Set(name, values[0])
		}
	}
	if c.query.Has("ttl") {
		if err := c.setTTL(h, c.query.Get("ttl")); err != nil {
			return nil, err
		}
	}
	message, err := c.message()
	if message != "" {
		h.Set(api.HeaderMessage, message)
	}
	return h, err
}

func parseTTL(text string) (time.Duration, error) {
	ttl, err := time.ParseDuration(text)
	if seconds, errSeconds := strconv.ParseUint(text, 10, 32); errSeconds == nil {
		ttl, err = time.Duration(seconds)*time.Second, nil
	}
	if err != nil || ttl < time.Second || ttl%time.Second != 0 {
		return 0, failf(http.StatusBadRequest, "invalid ttl %q: use whole seconds, as in 90, 90s or 1h30m", text)
	}
	return ttl, nil
}

// setTTL adds a key's TTL to a header, if the bucket would honor it.
func (c *call) setTTL(h nats.Header, text string) error {
	ttl, err := parseTTL(text)
	if err != nil {
		return err
	}
	if cfg := &c.bucket.Info.Config; !cfg.AllowMsgTTL || ttl < natskv.ShortestTTL(cfg) {
		return failf(http.StatusBadRequest, "bucket %s does not allow a TTL of %v; to allow it: cleat kv edit %[1]s --marker-ttl 1s", c.bucket.Name, ttl)
	}
	h.Set(header.TTL, ttl.String())
	return nil
}

// message returns the parameter message, if the bucket would record it.
func (c *call) message() (string, error) {
	message := c.query.Get("message")
	switch {
	case message == "":
	case !api.ValidMessage(message) || !utf8.ValidString(message):
		return "", failf(http.StatusBadRequest, "invalid message: use one line of at most %d bytes", api.MessageBytesMax)
	case c.bucket.Info.Config.Metadata[api.MetadataAudit] != "true":
		return "", failf(http.StatusBadRequest, "a message needs an audited bucket; to enable audit: cleat kv edit %s --audit", c.bucket.Name)
	}
	return message, nil
}
