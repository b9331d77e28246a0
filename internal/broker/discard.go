package broker

import (
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/wire"
)

const (
	// drainSpan is the time within which a client that drains its connection ends all of its subscriptions.
	drainSpan = time.Second

	// pongDelay is how long a PONG waits for the UNSUB that nats-py has written after its PING.
	pongDelay = 50 * time.Millisecond
)

// Pong answers a PING. When nats-py drains, its PING overtakes its UNSUB, and it ignores the deliveries after the PONG. So
// if it has lanes, the PONG waits briefly, and then follows those that an UNSUB has released.
func (c *Client) Pong(b *Batch) {
	if c.Traits().Lang != "python3" || !c.delayPong() {
		c.Send(b, wire.Pong)
	}
}

func (c *Client) delayPong() bool {
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.pace.held == 0 {
		return false
	}
	o.pace.pongs++
	if o.pace.pongs == 1 {
		time.AfterFunc(pongDelay, c.sendDelayedPongs)
	}
	return true
}

func (c *Client) sendDelayedPongs() {
	c.out.mu.Lock()
	n := c.out.pace.pongs
	c.out.pace.pongs = 0
	c.out.mu.Unlock()
	c.Send(nil, strings.Repeat(wire.Pong, n))
	c.Flush()
}

// endLane empties the lane of a subscription that the client has ended. A client that drains expects the deliveries before
// the next PONG, but a watcher that stops sends the same UNSUB, and its backlog would delay the renewals of locks. So the
// lane is discarded if its classes allow that, unless sending it can do no such harm.
func (c *Client) endLane(s *Sub) {
	if s.isReplyInbox() {
		c.mu.Lock()
		c.repliesEnded = time.Now()
		c.mu.Unlock()
	}
	draining := c.draining()
	o := &c.out
	o.mu.Lock()
	send := s.lane != nil && (s.lane.kept || draining || o.pace.held <= o.pace.meter.window)
	for send && s.lane != nil {
		o.advance(s.lane)
		o.pace.wakePump()
	}
	if s.lane != nil {
		o.dropLane(s.lane)
		c.countUnread(0)
	}
	if s.listing {
		o.pace.listings.prune()
	}
	o.mu.Unlock()
	if send {
		c.flush(nil)
	}
}

// draining reports whether the client has just ended its last subscription to replies, as the Python and JavaScript
// clients do first when they drain a connection. It can then renew no lock anyway.
func (c *Client) draining() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.repliesEnded.IsZero() || time.Since(c.repliesEnded) > drainSpan {
		return false
	}
	for _, s := range c.subs { // order: any will do
		if s.isReplyInbox() {
			c.repliesEnded = time.Time{}
			return false
		}
	}
	return true
}

// isReplyInbox reports whether the subscription is like the one through which a client receives all of its replies.
func (s *Sub) isReplyInbox() bool {
	return strings.HasSuffix(s.subject, ".*") && hasUniqueToken(s.subject)
}

// discardResumable discards the waiting deliveries that the client will ask another server for. o.mu is held.
func (o *outbox) discardResumable() {
	o.finishListings()
	for _, l := range slices.Clone(o.pace.lanes) {
		if !l.kept && !l.backup {
			o.dropLane(l)
		}
	}
}
