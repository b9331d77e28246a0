package jetstream

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
)

// clustered reports whether there are other servers; if not it is answered.
func (c clusterCall) clustered() bool {
	if c.svc.remote == nil {
		c.refuse(api.ErrClusterRequired)
		return false
	}
	return true
}

// preferred decodes a step-down request, and returns the server that is to lead next, or "". It replies with an error if
// the request is invalid or the server is standalone.
func (c clusterCall) preferred() (name string, ok bool) {
	var req api.StepDownRequest
	if !c.clustered() || !api.EmptyRequest(c.body) && !c.decode(&req) {
		return "", false
	}
	if req.Placement != nil {
		name = req.Placement.Preferred
	}
	return name, true
}

func (c clusterCall) streamStepDown() {
	to, ok := c.preferred()
	if !ok {
		return
	}
	if cs := c.find(c.name()); cs != nil {
		c.atLeader(cs, func() { cs.StepDown(to, c.changed) })
	}
}

// accountStepDown is streamStepDown for a stream of any account.
func (c clusterCall) accountStepDown() {
	if to, ok := c.preferred(); ok {
		c.anyStream(func(cs *cluster.Stream) { c.atLeader(cs, func() { cs.StepDown(to, c.changed) }) })
	}
}

// consumerStepDown moves a replicated consumer together with its stream. Any other has no other server
// to go to.
func (c clusterCall) consumerStepDown() {
	to, ok := c.preferred()
	if !ok {
		return
	}
	cs := c.find(c.tokens[len(c.tokens)-2])
	if cs == nil {
		return
	}
	consumerCall(c).withConsumer(cs, func(one *delivery.Consumer) {
		if !one.Replicated() {
			c.success()
			return
		}
		cs.StepDown(to, c.changed)
	}, func() { c.refuse(api.ErrConsumerNotFound) })
}

// metaStepDown is executed where the meta group's leader is.
func (c clusterCall) metaStepDown() {
	to, ok := c.preferred()
	if !ok {
		return
	}
	cl, far := c.svc.cluster, c.svc.remote
	begun := time.Now()
	c.retry(begun.Add(forward.LeaderTimeout), func() { c.refuse(api.ErrUnavailable) }, func() bool {
		lead := cl.MetaLeader()
		switch {
		case lead == 0:
			return false
		case lead == cl.ServerID():
			cl.StepDownMeta(to, c.changed)
		case c.via != nil:
			far.Refer(*c.via, lead)
		default:
			far.Ask(lead, c.account.broker.Name(), c.subject(), c.body, forward.ReplyTimeout, c.relayOr(c.unavailable))
		}
		return true
	})
}
