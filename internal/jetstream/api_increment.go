package jetstream

import (
	"encoding/json"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
)

// incrementRoutes are never forwarded as requests. The client's server proposes an increment on the client's goroutine,
// like a put.
func incrementRoutes() []route {
	return []route{{
		subject: api.IncrementSubject + "*.>", kind: "key_increment_response", handle: func(c *call) { incrementCall{c}.serve() },
		looksUp: true,
	}}
}

// putOnlyHeaders would change the meaning of a put. Ignoring one could make a client believe that a retry is safe.
var putOnlyHeaders = []string{
	header.MsgID, header.TTL, header.Lease, header.BatchID, header.ExpectedSubjectSeq, header.ExpectedSeq, header.ExpectedMsgID,
}

// incrementCall is an api.IncrementRequest.
type incrementCall struct{ *call }

func (c incrementCall) serve() {
	bucket, key := c.tokens[2], strings.Join(c.tokens[3:], ".")
	var req api.IncrementRequest
	if !c.svc.cluster.Understands(meta.FormatIncrement) {
		c.refuse(api.ErrIncrementsHeld)
		return
	}
	if !api.EmptyRequest(c.body) && !c.decode(&req) {
		return
	}
	if refused := c.check(bucket, key, &req); refused != nil {
		c.refuse(refused)
		return
	}
	account, name := c.account.broker.Name(), c.stream()
	cs := c.svc.cluster.Stream(account, name)
	switch h := c.svc.of(cs); {
	case req.Probe:
		c.success()
	case h == nil: // Proposing it after the lookup would let the connection's later writes overtake it.
		c.findCurrent(account, name, func(*cluster.Stream) { c.unavailable() })
	case c.blockedBy(cs):
		c.refuse(errIncomplete)
	case c.request.NeedsDirect() && !cs.Config().AllowDirect:
		c.refuse(api.ErrKeysDenied.With("the user may read only with direct gets, which " + name + " does not allow"))
	default:
		put := &broker.Msg{Account: c.account.broker, Client: c.by.Client, Subject: kv.Subject(bucket, key), Reply: c.reply, Out: c.out}
		if req.TTL != 0 {
			put.Header = header.Add(put.Header, header.TTL, req.TTL.String())
		}
		if req.Message != "" {
			put.Header = header.Add(put.Header, api.HeaderMessage, req.Message)
		}
		h.puts.Increment(put, req.By(), c)
	}
}

func (c incrementCall) check(bucket, key string, req *api.IncrementRequest) *api.Error {
	if !kv.ValidBucket(bucket) {
		return api.ErrIncrementInvalid.With("the bucket name is invalid")
	}
	for _, name := range putOnlyHeaders {
		if header.Get(c.request.Header, name) != nil {
			return api.ErrIncrementInvalid.With("the header " + name + " is not supported")
		}
	}
	return kv.CheckIncrement(key, req)
}

// Encode is call.respond, except that the caller sends the reply.
func (c incrementCall) Encode(r *stream.Result) []byte {
	value, _ := strconv.ParseInt(r.Value, 10, 64)                                                       // The state machine has formatted it.
	reply, _ := json.Marshal(&api.IncrementResponse{Header: c.header(), Value: value, Revision: r.Seq}) // It holds only strings and numbers.
	c.account.total.Add(1)
	c.audit(reply)
	return reply
}

func (c incrementCall) Refuse(why *api.Error) { c.refuse(why) }
