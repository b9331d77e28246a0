package jetstream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
)

// touchCall is an api.TouchRequest.
type touchCall struct{ rewriteCall }

func (c touchCall) serve() {
	var req api.TouchRequest
	if !api.EmptyRequest(c.body) && !c.decode(&req) || !c.valid(api.ErrTouchInvalid, kv.CheckTouch(c.key(), &req)) {
		return
	}
	if puts := c.handler(req.Probe); puts != nil {
		puts.Touch(c.put(req.TTL, req.Message), req.NoValue, c)
	}
}

// Encode implements ingest.Answerer.
func (c touchCall) Encode(r *stream.Result) (block, data []byte) {
	c.account.total.Add(1)
	c.audit(nil)
	return r.Touched()
}
