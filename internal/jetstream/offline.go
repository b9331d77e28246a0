package jetstream

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
)

// unlessOffline calls fn, or refuses the request if all replicas of the stream are unreachable. In that case an update
// could not take effect, and a change of the replica set would wait for data that only the unreachable servers have.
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
