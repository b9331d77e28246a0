package httpapi

import (
	"net/http"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
)

// conditionHeaders are the NATS conditions. The server evaluates them for a single write.
var conditionHeaders = []string{header.ExpectedSubjectSeq, header.ExpectedSeq, header.ExpectedMsgID, header.ExpectedSubject}

// refuseHeaders fails if the request has one of the headers, because ignoring it would store something else than the
// client has asked for.
func (c *call) refuseHeaders(instead string, names ...string) error {
	for _, name := range names {
		if c.r.Header.Get(name) != "" {
			return failf(http.StatusBadRequest, "the header %s is not supported here: use %s", name, instead)
		}
	}
	return nil
}

// copyHeaders adds the first value of each named request header to h, unless it is empty.
func (c *call) copyHeaders(h nats.Header, names ...string) {
	for _, name := range names {
		if value := c.r.Header.Get(name); value != "" {
			h.Set(name, value)
		}
	}
}

// keyHeader is writeHeader for a PUT or DELETE. The NATS headers for a TTL and a revision apply unless the request has
// their HTTP equivalent.
func (c *call) keyHeader(op kv.Operation, p preconditions) (nats.Header, error) {
	h, err := c.writeHeader()
	if err != nil {
		return nil, err
	}
	if kv.OperationIn(c.r.Header.Get) != op {
		if err := c.refuseHeaders("DELETE or a transaction", header.Operation); err != nil {
			return nil, err
		}
	}
	switch ttl := c.r.Header.Get(header.TTL); {
	case ttl == "", ttl == "0", op != kv.Put, c.query.Has("ttl"):
	case ttl != "never":
		if err := c.setTTL(h, ttl); err != nil {
			return nil, err
		}
	case c.bucket.Info.Config.MaxAge > 0:
		h.Set(header.TTL, ttl)
	}
	if p.match.given || p.noneMatch.given {
		return h, c.refuseHeaders("a transaction", header.ExpectedSeq, header.ExpectedMsgID, header.ExpectedSubject)
	}
	c.copyHeaders(h, conditionHeaders...)
	return h, nil
}

// writeHeader returns the NATS headers for the request's headers and its parameters ttl and message.
func (c *call) writeHeader() (nats.Header, error) {
	if c.bucket.Info.Config.Mirror != nil && len(c.query) > 0 {
		return nil, c.mirrorRefusal()
	}
	if err := c.refuseHeaders("the steps of a transaction", header.BatchID, header.Rollup); err != nil {
		return nil, err
	}
	h := nats.Header{}
	c.copyHeaders(h, header.MsgID, api.HeaderLease)
	if text := api.CleanMessage(c.r.Header.Get(api.HeaderMessage)); text != "" && api.ValidMessage(text) {
		h.Set(api.HeaderMessage, text)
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

// mirrorRefusal refuses the parameters ttl and message, because their effect depends on the settings of the origin.
func (c *call) mirrorRefusal() error {
	return failf(http.StatusBadRequest, "bucket %s is a mirror: send a write with ttl or message to its origin", c.bucket.Name)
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
	if cfg := &c.bucket.Info.Config; !cfg.AllowMsgTTL || ttl < c.bucket.ShortestTTL(cfg) {
		return failf(http.StatusBadRequest, "bucket %s does not allow a TTL of %v; to allow it: cleat kv edit %[1]s --marker-ttl 1s", c.bucket.Name, ttl)
	}
	h.Set(header.TTL, ttl.String())
	return nil
}

// message returns the parameter message, if the bucket would record it.
func (c *call) message() (string, error) {
	message := api.CleanMessage(c.query.Get("message"))
	switch {
	case message == "":
	case !api.ValidMessage(message):
		return "", failf(http.StatusBadRequest, "invalid message: use one line of at most %d bytes", api.MessageBytesMax)
	case c.bucket.Info.Config.Metadata[api.MetadataAudit] != "true":
		return "", failf(http.StatusBadRequest, "a message needs an audited bucket; to enable audit: cleat kv edit %s --audit", c.bucket.Name)
	}
	return message, nil
}
