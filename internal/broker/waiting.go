package broker

import "time"

// The output that waits in memory has one counter for the whole server, Broker.waiting. In multiples of WaitingMax:
//
//	1/4  Connections share equal payloads; see shared.go.
//	7/8  A large message waits until its connection has no backlog; see claim.go.
//	1    The server is crowded. Large messages wait for memory, unless the connection keeps up. A consumer with a backlog
//	     makes no deliveries, and a client with a backlog of small replies is not read.
//	3/2  The smallest replies wait for a backlog too. The reply to a get that another server has answered is replaced by an
//	     error, unless the connection keeps up.
//	7/4  Large messages wait for every connection.
//
// Beyond Budget.Output, which is at least twice WaitingMax, a connection is closed if its backlog still grows. That leaves
// only messages that cannot wait: core messages, and the deliveries that another server sends before its pause arrives.

const (
	// waitingStep is the change of a connection's output from which the shared counter is updated.
	waitingStep = 16 << 10

	// crowdedTurn is a consumer's turn on a crowded server. With the protocol's overhead, it fits one chunk. From 3/2 of
	// WaitingMax, scarceTurn applies, which fits a small one.
	crowdedTurn = 48 << 10
	scarceTurn  = 2 << 10

	// excessMax is how much a backlog may grow beyond Budget.Output.
	excessMax = 128 << 10

	// smallBacklogMax is the backlog of small messages at which a crowded server stops reading a client's requests.
	smallBacklogMax = 64 << 10
)

// Crowded reports whether more than WaitingMax bytes wait for the server's connections.
func (b *Broker) Crowded() bool { return b.waiting.Load() > b.WaitingMax }

// countWaiting updates the connection's part of Broker.waiting. A connection that keeps up has neither lanes nor a full
// socket, and so has no part. c.out.mu is held.
func (c *Client) countWaiting() {
	o := &c.out
	n := o.relay.held
	switch {
	case o.dead:
		n = 0
	case o.blocked || o.pace.held > 0:
		n += o.bytes - o.shared
	}
	if change := n - o.counted; change != 0 && (n == 0 || max(change, -change) >= waitingStep) {
		c.broker.waiting.Add(int64(change))
		o.counted = n
	}
}

// backlog returns the bytes that wait for a full socket, without the lanes. o.mu is held.
func (o *outbox) backlog() int {
	if !o.blocked {
		return 0
	}
	return o.bytes - o.pace.held
}

// refused reports whether a full socket has left the output before a position of the meter in the queue. o.mu is held.
func (o *outbox) refused(position int64) bool {
	return o.blocked && position > o.pace.meter.queued-int64(o.bytes-o.pace.held)
}

// lags reports whether a subscription has a backlog: in memory, or more than a window in the socket. c.out.mu is held.
func (c *Client) lags(s *Sub) bool {
	p := &c.out.pace
	switch {
	case c.leaf: // Its subscriptions share one queue.
		return c.out.backlog() > windowMax || (c.out.backlog() > windowMin && !c.out.keepsUp())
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

// Backlogged reports whether the client's further requests must stay in its socket until more of its replies have arrived, or been read.
func (c *Client) Backlogged() bool {
	if c.defersTooMany() || c.forwardsTooMany() {
		return true
	}
	if !c.broker.Crowded() {
		return false
	}
	c.flushIfFilled()
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.dead && min(o.small, o.backlog()) > smallBacklogMax
}

// refusal returns the header that replaces a message because the server lacks the memory for it, or nil.
func (c *Client) refusal(m *Msg) []byte {
	b, size := c.broker, len(m.Data)
	others := b.waiting.Load() - int64(size*max(c.out.relay.copies, 1)) // A local sender has reserved its own bytes.
	if size < replyClaimMin || others <= b.WaitingMax/2*3 || b.Classifier == nil {
		return nil
	}
	status := b.Classifier.Refusal(m)
	if status == nil || (size >= sharedMin && c.out.relay.copies == 0 && b.payloads.has(b.payloads.hash(m.Data))) {
		return nil
	}
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	small := size < ClaimMin && c.out.backlog() <= smallBacklogMax
	if small || (others <= b.WaitingMax/4*7 && c.takesQuickly(size)) {
		return nil
	}
	return status
}

// exceeds reports whether the connection must be closed, now that its output takes n more bytes. c.out.mu is held.
func (c *Client) exceeds(n int) bool {
	b, o := c.broker, &c.out
	if n >= ClaimMin && int64(n) > b.largest.Load() {
		b.largest.Store(int64(n))
	}
	// A message and its reservation can both be counted for a moment.
	passes := n < ClaimMin && !o.blocked && o.pace.held == 0
	if passes || b.waiting.Load() <= b.Budget.Output+2*b.largest.Load() {
		o.excess = 0
		return false
	}
	o.excess += n
	return o.excess > excessMax && (o.bytes > windowMax || !c.takesQuickly(0))
}

// relay is the output that an in-process client has read, but not yet passed on to its own client.
type relay struct {
	copies int // how many times it holds a payload; 0 for any other connection
	held   int // guarded by outbox.mu
}

// Relay makes each large payload for the client count the given number of times, until Relayed or the end of the
// connection. It must be called before the client is used.
func (c *Client) Relay(copies int) { c.out.relay.copies = copies }

// RelayedAll ends the count of all payloads so far.
func (c *Client) RelayedAll() {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	if c.out.relay.held > 0 {
		c.out.relay.held = 0
		c.countWaiting()
	}
}

// Relayed ends the count of a payload of n bytes. See Relay.
func (c *Client) Relayed(n int) {
	if n < ClaimMin {
		return
	}
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	o.relay.held = max(o.relay.held-n*o.relay.copies, 0)
	c.countWaiting()
}
