package jetstream

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/direct"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// msgGet answers STREAM.MSG.GET: one message as JSON.
func (c streamCall) msgGet() {
	var req api.MsgGetRequest
	if !c.decodeRequired(&req) {
		return
	}
	if req.Batch != 0 || req.MaxBytes != 0 || !direct.SelectsOne(&req) {
		c.refuse(api.ErrBadRequest)
		return
	}
	cs := c.find(c.name())
	if cs == nil {
		return
	}
	c.atReplica(cs, func() { c.msgGetHere(cs, &req) })
}

func (c streamCall) msgGetHere(cs *cluster.Stream, req *api.MsgGetRequest) {
	var op opstats.Op
	if kv.IsBucket(cs.Name()) {
		op = opstats.Begin(opstats.Get)
	}
	done := func(r opstats.Result) { c.svc.ops.Done(op, r) }
	c.readSkipping(cs, direct.SkipsExpired(cs.Config(), req), func(m *stream.Stream) {
		msg, ok, err := direct.Lookup(m, req)
		switch {
		case err != nil:
			done(opstats.Unavailable)
			c.broken(cs, err)
		case !ok:
			done(opstats.NotFound)
			c.refuse(api.ErrNoMessageFound)
		case !c.request.Reads(msg.Subject):
			done(opstats.Refused)
			c.refuse(authz.NotReadable(cs.Name(), msg.Seq))
		default:
			done(opstats.OK)
			stored := storedMessage(&msg)
			if req.NoHeaders {
				stored.Header = nil
			}
			c.respond(&api.MsgGetResponse{Header: c.header(), Message: stored})
		}
	})
}

func storedMessage(m *storage.Message) *api.StoredMessage {
	return &api.StoredMessage{Subject: m.Subject, Seq: m.Seq, Header: m.Header, Data: m.Data, Time: time.Unix(0, m.Time).UTC()}
}
