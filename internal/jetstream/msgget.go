package jetstream

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/direct"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// msgGetRequest is the body of STREAM.MSG.GET.
type msgGetRequest struct {
	api.MsgGetRequest

	// Remaining stands for api.HeaderExpiry, because a request is forwarded without its header.
	Remaining bool `json:"cleat_remaining,omitempty"`
}

// msgGet answers STREAM.MSG.GET: one message as JSON.
func (c streamCall) msgGet() {
	var req msgGetRequest
	if !c.decodeRequired(&req) {
		return
	}
	if req.Batch != 0 || req.MaxBytes != 0 || !direct.SelectsOne(&req.MsgGetRequest) {
		c.refuse(api.ErrBadRequest)
		return
	}
	cs := c.find(c.name())
	if cs == nil {
		return
	}
	if direct.AsksRemaining(c.request.Header) {
		req.Remaining = true
		c.body, _ = json.Marshal(&req) // It was just decoded.
	}
	c.atReplica(cs, func() { c.msgGetHere(cs, &req) })
}

func (c streamCall) msgGetHere(cs *cluster.Stream, req *msgGetRequest) {
	var op opstats.Op
	if kv.IsBucket(cs.Name()) {
		op = c.svc.loadOf(cs).Begin(opstats.Get)
	}
	c.readSkipping(cs, direct.SkipsExpired(cs.Machine(), &req.MsgGetRequest), func(m *stream.Stream) {
		c.replyWithMessage(cs, m, req, op, nil)
	})
}

// replyWithMessage looks up the message. lease is nil unless the lookup is repeated after a wait for the time of the
// key's lease.
func (c streamCall) replyWithMessage(cs *cluster.Stream, m *stream.Stream, req *msgGetRequest, op opstats.Op, lease *direct.LeaseTime) {
	done := func(r opstats.Result) { c.svc.ops.Done(op, r) }
	msg, ok, err := direct.Lookup(m, &req.MsgGetRequest)
	switch {
	case err != nil:
		done(opstats.Unavailable)
		c.broken(cs, err)
		return
	case !ok:
		done(opstats.NotFound)
		c.refuse(api.ErrNoMessageFound)
		return
	case !c.request.Reads(msg.Subject):
		done(opstats.Refused)
		c.refuse(authz.NotReadable(cs.Name(), msg.Seq))
		return
	}
	bucket := kv.IsBucket(cs.Name())
	if bucket && req.Remaining && req.LastFor != "" {
		if id := direct.LeaseOf(cs, &msg); id != "" && lease == nil {
			c.svc.leaseTime(cs, id, func(t direct.LeaseTime) { c.later(func() { c.replyWithMessage(cs, m, req, op, &t) }) })
			return
		}
		msg.Header = direct.WithRemaining(msg.Header, direct.Remaining(cs, m, &msg, *cmp.Or(lease, new(direct.LeaseTime))))
	}
	if bucket && !migrationReads(cs.Config(), req) {
		msg.Header = header.WithOperation(msg.Header)
	}
	if req.NoHeaders {
		msg.Header = nil
	}
	done(opstats.OK)
	c.respond(&api.MsgGetResponse{Header: c.header(), Message: storedMessage(&msg)})
}

// migrationReads reports whether the request may be from `cleat adopt`, which needs the stored bytes. Every release of
// it copies and compares messages by sequence, from the first copy until the migration is finished.
func migrationReads(cfg *api.StreamConfig, req *msgGetRequest) bool {
	return req.Seq != 0 && (cfg.Restoring() || cfg.Metadata[api.MetadataAdopted] != "")
}

func storedMessage(m *storage.Message) *api.StoredMessage {
	return &api.StoredMessage{Subject: m.Subject, Seq: m.Seq, Header: m.Header, Data: m.Data, Time: time.Unix(0, m.Time).UTC()}
}
