package jetstream

import (
	"encoding/json"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// assignedSubject, followed by a stream's name, asks a server to confirm that it has subscribed to the subjects of a
// configuration. Only servers may send this request. Releases before 0.4 decline it.
const assignedSubject = apiPrefix + "STREAM.ASSIGNED."

// assignedRequest identifies the configuration.
type assignedRequest struct {
	Group    uint64 `json:"group"`
	Revision uint64 `json:"revision"`
}

// untilAssigned calls done once the other reachable servers have subscribed to the stream's current subjects. Until a
// server has, it answers puts and gets with "no responders". The wait ends after forward.GatherTimeout, even if a server
// has not replied.
func (c streamCall) untilAssigned(cs *cluster.Stream, done func()) {
	if c.svc.remote == nil {
		done()
		return
	}
	a := cs.Assignment()
	body, _ := json.Marshal(assignedRequest{a.Group, a.Revision}) // Integers always encode.
	c.account.gatherFrom(c.svc.cluster.PeerIDs(), assignedSubject+cs.Name(), body, func([]forward.Outcome) { c.contained(done)() })
}

// assigned answers the request of untilAssigned.
func (c streamCall) assigned() {
	var req assignedRequest
	if !c.decode(&req) {
		return
	}
	key := meta.Key{Account: c.account.broker.Name(), Name: c.name()}
	c.svc.cluster.AwaitAssigned(key, req.Group, req.Revision, func(cs *cluster.Stream, err error) {
		if err != nil {
			c.unavailable()
			return
		}
		c.later(func() {
			c.subscribe(cs)
			c.success()
		})
	})
}

// subscribe makes this server accept puts and gets under the stream's current configuration, without waiting for the
// reconciler's hook.
func (c streamCall) subscribe(cs *cluster.Stream) {
	if h := c.svc.of(cs); h != nil {
		h.updated()
	}
}
