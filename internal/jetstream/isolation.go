package jetstream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
)

var isolatedHeader = header.Set(nil, api.HeaderIsolated, "true")

// refusedInIsolation answers a client's request with an error if this server is cut off from the leader that the request
// needs, and reports whether it did. See dismiss.Service.Refuses.
func (c *call) refusedInIsolation(m *broker.Msg) bool {
	var cs *cluster.Stream
	if c.svc.dismiss.Troubled() && c.stream() != "" {
		cs = c.svc.cluster.Stream(c.account.broker.Name(), c.stream())
	}
	if !c.svc.dismiss.Refuses(m, cs) {
		return false
	}
	if lost := cs.RefusalIfLost(); lost != nil {
		c.refuse(lost)
	} else {
		c.unavailable()
	}
	return true
}

// refusalHeader returns the header block of an error reply, which is usually nil.
func (c *call) refusalHeader(err *api.Error) []byte {
	if c.via == nil && err.Is(api.ErrUnavailable) && c.svc.dismiss.InOutage() {
		return isolatedHeader
	}
	return nil
}
