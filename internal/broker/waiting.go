package broker

import "time"

// The output that waits in memory has one bound for the whole server. Beyond it, a consumer whose previous deliveries are
// still waiting makes no more, so its backlog stays in the stream. Any other consumer continues, whatever its account. The
// bound is therefore exceeded by one small turn, or one message, for each subscription. A consumer on another server adds
// a window, and what it sends before its pause arrives.

const (
	// WaitingMaxDefault is the default of Broker.WaitingMax.
	WaitingMaxDefault = 256 << 20

	// waitingStep is the change of a connection's output from which the shared counter is updated.
	waitingStep = 16 << 10

	// crowdedTurn is a consumer's turn beyond the bound. With the protocol's overhead, it fits one chunk.
	crowdedTurn = 48 << 10
)

// Crowded reports whether more than WaitingMax bytes wait for the server's connections.
func (b *Broker) Crowded() bool { return b.waiting.Load() > b.WaitingMax }

// countWaiting updates the connection's part of Broker.waiting: its lanes, and its queue while the socket is full. A
// connection that keeps up has neither. c.out.mu is held.
func (c *Client) countWaiting() {
	o := &c.out
	n := o.pace.held
	switch {
	case o.dead:
		n = 0
	case o.blocked:
		n = o.bytes
	}
	if change := n - o.counted; change != 0 && (n == 0 || max(change, -change) >= waitingStep) {
		c.broker.waiting.Add(int64(change))
		o.counted = n
	}
}

// refused reports whether a full socket has left the output before a position of the meter in the queue. o.mu is held.
func (o *outbox) refused(position int64) bool {
	return o.blocked && position > o.pace.meter.queued-int64(o.bytes-o.pace.held)
}

// lags reports whether a subscription has a backlog: in memory, or more than a window in the socket. c.out.mu is held.
func (c *Client) lags(s *Sub) bool {
	p := &c.out.pace
	switch {
	case s.lane != nil, c.out.refused(s.end):
		return true
	case p.conn == nil, s.end-p.meter.sent <= windowMin:
		return false
	}
	c.measure(time.Now())
	return s.end-p.meter.sent > int64(p.meter.window)
}

// hasCredit reports whether a paced message may enter the queue. A connection keeps its credit for a while after it has
// become slow. A crowded server cannot afford that, because only a lane pauses a watcher on another server. c.out.mu is held.
func (c *Client) hasCredit() bool {
	m := &c.out.pace.meter
	return m.credit > 0 && (!c.out.refused(m.watched) || !c.broker.Crowded())
}
