package broker

import (
	"sync/atomic"
	"time"
)

// The replies to gets that another server answers cannot wait, so a server bounds how many are in flight. It keeps no
// record of each: any message from another server counts as a reply, and a timer forgets those that were lost.

const (
	// forwardedMin is how many gets each client may have in flight when the server's bound is reached.
	forwardedMin = 16

	// forwardedBytes is what a get counts for against Budget.Reads. It covers a reply below replyClaimMin.
	forwardedBytes = replyClaimMin

	// A client's gets are forgotten if none is answered for forwardedCheck, and otherwise after forwardedChecks of those.
	forwardedCheck  = 2 * time.Second
	forwardedChecks = 5
)

// forwardedGets counts the gets of one client that are in flight.
type forwardedGets struct {
	count    atomic.Int64
	answered atomic.Bool // since the last check
	stalled  atomic.Bool // nothing is counted until the next reply, because the connection also carries other requests
	checking atomic.Bool
}

// Forwarded records that another server will answer a get of the client. Only the goroutine that reads from the
// connection may call it; see Backlogged.
func (c *Client) Forwarded() {
	f := &c.forwarded
	if f.stalled.Load() {
		return
	}
	f.count.Add(1)
	c.broker.forwarded.Add(1)
	if !f.checking.Load() {
		f.checking.Store(true)
		c.checkForwarded(1)
	}
}

func (c *Client) checkForwarded(round int) {
	f := &c.forwarded
	time.AfterFunc(forwardedCheck, func() {
		answered := f.answered.Swap(false)
		if answered && round < forwardedChecks {
			c.checkForwarded(round + 1)
			return
		}
		f.checking.Store(false)
		lost := f.count.Swap(0)
		c.broker.forwarded.Add(-lost)
		f.stalled.Store(!answered && lost > forwardedMin)
	})
}

// arrived records a message from another server.
func (c *Client) arrived() {
	f := &c.forwarded
	if f.stalled.Load() {
		f.stalled.Store(false)
	}
	for n := f.count.Load(); n > 0; n = f.count.Load() {
		if f.count.CompareAndSwap(n, n-1) {
			c.broker.forwarded.Add(-1)
			f.answered.Store(true)
			return
		}
	}
}

func (c *Client) forwardsTooMany() bool {
	return c.forwarded.count.Load() > forwardedMin && c.broker.forwarded.Load()*forwardedBytes > c.broker.Budget.Reads
}
