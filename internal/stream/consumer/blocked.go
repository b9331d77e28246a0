package consumer

import "slices"

// Destination returns the address of the next delivery, or "" if no message is pending or no client has asked for one.
func (c *Consumer) Destination() string {
	switch {
	case c.source.pending() == 0:
		return ""
	case !c.IsPull():
		return c.deliverTo
	case c.pulls.len() > 0:
		return c.pulls.list[0].Reply
	}
	return ""
}

// Shared reports whether pull requests with different reply subjects are waiting.
func (c *Consumer) Shared() bool {
	return slices.ContainsFunc(c.pulls.list, func(w *waiting) bool { return w.Reply != c.pulls.list[0].Reply })
}

// Perishable reports whether any pending message is outside the frozen view of the initial values. Such a message can be
// gone by the time that a slow client is ready for it.
func (c *Consumer) Perishable() bool {
	return c.source.first == nil || c.source.pending() > c.source.first.pending()
}

// beatBlocked shows that the consumer is alive while its messages wait for room in the client's connection. It sends a flow
// control request if it can, because the JavaScript client takes a heartbeat for the end of a listing.
func (c *Consumer) beatBlocked(t *Turn) {
	switch {
	case !c.cfg.FlowControl:
		c.beat(t)
	case c.bound && c.heartbeat != 0 && c.heartbeat <= t.Now:
		switch {
		case c.receipt.doubt: // A reply would confirm deliveries that the client may have missed.
		case c.AwaitsFlow():
			c.sendFlowRequest(t)
		default:
			c.askFlow(t)
		}
		c.putOffHeartbeat(t.Now)
	}
}
