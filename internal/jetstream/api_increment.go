package jetstream

import (
	"encoding/json"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
)

// incrementCall is an api.IncrementRequest.
type incrementCall struct{ rewriteCall }

func (c incrementCall) serve() {
	var req api.IncrementRequest
	if !api.EmptyRequest(c.body) && !c.decode(&req) || !c.valid(api.ErrIncrementInvalid, kv.CheckIncrement(c.key(), &req)) {
		return
	}
	timed := c.svc.cluster.Understands(stream.KindTimedIncrement.Format())
	if req.Any() && !timed {
		c.refuse(api.ErrIncrementHeld)
		return
	}
	if puts := c.handler(req.Probe); puts != nil {
		puts.Increment(c.put(req.TTL, req.Message), &req, timed, c)
	}
}

// Encode implements ingest.Answerer.
func (c incrementCall) Encode(r *stream.Result) (block, data []byte) {
	response := r.Incremented()
	response.Header = c.header()
	reply, _ := json.Marshal(&response) // It holds only strings and numbers.
	c.account.total.Add(1)
	c.audit(reply)
	return nil, reply
}
