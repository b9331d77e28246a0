package jetstream

import (
	"encoding/json"
	"strconv"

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
	if puts := c.handler(req.Probe); puts != nil {
		puts.Increment(c.put(req.TTL, req.Message), req.By(), c)
	}
}

// Encode implements ingest.Answerer.
func (c incrementCall) Encode(r *stream.Result) (block, data []byte) {
	value, _ := strconv.ParseInt(r.Value, 10, 64)                                                       // The state machine has formatted it.
	reply, _ := json.Marshal(&api.IncrementResponse{Header: c.header(), Value: value, Revision: r.Seq}) // It holds only strings and numbers.
	c.account.total.Add(1)
	c.audit(reply)
	return nil, reply
}
