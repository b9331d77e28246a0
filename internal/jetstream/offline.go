package jetstream

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
)

// unlessOffline calls fn unless no server with a replica of the stream can be reached. An update could not take effect
// then, and a change of the replicas would wait for data that only those servers have.
func (c streamCall) unlessOffline(name string, fn func()) {
	cl := c.svc.cluster
	cs := cl.Stream(c.account.broker.Name(), name)
	if cs == nil || c.svc.remote == nil {
		fn()
		return
	}
	refuse := func() {
		if cl.MetaLeader() == 0 || cl.MetaLeader() != cl.ServerID() && !cl.Reachable(cl.MetaLeader()) {
			c.refuse(api.ErrUnavailable) // This server may be the one that is cut off.
			return
		}
		c.refuse(api.ErrStreamOffline)
	}
	c.retry(time.Now().Add(forward.LeaderTimeout), refuse, func() bool {
		online := cs.Gone() || slices.ContainsFunc(cs.Servers(), func(id uint64) bool { return id == cl.ServerID() || cl.Reachable(id) })
		if online {
			c.contained(fn)()
		}
		return online
	})
}
