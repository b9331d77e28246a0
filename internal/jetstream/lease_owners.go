package jetstream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
)

// owners serves lease.OwnersRoute.
func (c *call) owners() {
	if reply, ok := lease.AnswerOwners(c.svc.opts.Broker, c.body); ok && c.via != nil {
		c.respondFar(reply)
		return
	}
	c.refuse(api.ErrBadRequest)
}
