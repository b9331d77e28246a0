package jetstream

import (
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/ingest"
	"github.com/cleatkv/cleat/internal/kv"
)

// rewriteRoutes are the requests that store a put whose value comes from the key's current one. They are never forwarded
// as requests. The client's server proposes them on the client's goroutine, like a put.
func rewriteRoutes() []route {
	return []route{{
		subject: api.IncrementSubject + "*.>", kind: "key_increment_response", looksUp: true,
		handle: func(c *call) { incrementCall{rewriteCall{c}}.serve() },
	}, {
		subject: api.TouchSubject + "*.>", kind: "key_touch_response", looksUp: true,
		handle: func(c *call) { touchCall{rewriteCall{c}}.serve() },
	}}
}

// putOnlyHeaders would change the meaning of a put. Ignoring one could make a client believe that a retry is safe.
var putOnlyHeaders = []string{
	header.MsgID, header.TTL, header.Lease, header.BatchID, header.ExpectedSubjectSeq, header.ExpectedSeq, header.ExpectedMsgID,
}

// rewriteCall is a request of rewriteRoutes.
type rewriteCall struct{ *call }

func (c rewriteCall) bucket() string { return c.tokens[2] }
func (c rewriteCall) key() string    { return strings.Join(c.tokens[3:], ".") }

// valid refuses the request if its bucket name or a header is invalid, or if refused is not nil.
func (c rewriteCall) valid(invalid, refused *api.Error) bool {
	for _, name := range putOnlyHeaders {
		if header.Get(c.request.Header, name) != nil {
			refused = invalid.With("the header " + name + " is not supported")
		}
	}
	if !kv.ValidBucket(c.bucket()) {
		refused = invalid.With("the bucket name is invalid")
	}
	if refused != nil {
		c.refuse(refused)
	}
	return refused == nil
}

// handler returns the write path of the bucket, or nil if it has answered the request itself.
func (c rewriteCall) handler(probe bool) *ingest.Handler {
	account, name := c.account.broker.Name(), c.stream()
	cs := c.svc.cluster.Stream(account, name)
	switch h := c.svc.of(cs); {
	case probe:
		c.success()
	case h == nil: // Proposing it after the lookup would let the connection's later writes overtake it.
		c.findCurrent(account, name, func(*cluster.Stream) { c.unavailable() })
	case c.blockedBy(cs):
		c.refuse(errIncomplete)
	case c.request.NeedsDirect() && !cs.Config().AllowDirect:
		c.refuse(api.ErrKeysDenied.With("the user may read only with direct gets, which " + name + " does not allow"))
	default:
		return h.puts
	}
	return nil
}

// put returns the put that will store the result, without its data.
func (c rewriteCall) put(ttl time.Duration, message string) *broker.Msg {
	m := &broker.Msg{Account: c.account.broker, Client: c.by.Client, Subject: kv.Subject(c.bucket(), c.key()), Reply: c.reply, Out: c.out}
	if ttl != 0 {
		m.Header = header.Add(m.Header, header.TTL, ttl.String())
	}
	if message != "" {
		m.Header = header.Add(m.Header, api.HeaderMessage, message)
	}
	return m
}

// Refuse implements ingest.Answerer.
func (c rewriteCall) Refuse(why *api.Error) { c.refuse(why) }
