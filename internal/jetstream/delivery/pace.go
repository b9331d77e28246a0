package delivery

import (
	"math"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// The broker keeps a watcher's deliveries until its client's link can take them. Initial values stay in their frozen view, so
// the watcher hands them over just in time. Changes can leave the change window, expire or be purged, so it hands them over
// as early as flow control and the broker's bounds allow. That needs a class that can be discarded: any other deliveries are
// sent when their client unsubscribes, and would delay its requests.

// viewAhead is how much of its initial values a watcher hands over early if changes are waiting behind them. The bound keeps
// a fleet that loads a busy bucket from holding a copy of it for each client.
const viewAhead = 8 << 20

// turnBytes returns the size of the next turn, which is 0 if the client's connection has no room. c.mu and c.sending are held.
func (c *Consumer) turnBytes(now int64) int {
	if c.claim != nil && !c.renewClaim() {
		return 0
	}
	if !c.paced && (!c.set.account.Broker().Crowded() || c.machine.Shared()) { // One slow worker must not stop the others.
		return turnBytesMax
	}
	to, ahead := c.machine.Destination(), math.MaxInt
	switch {
	case to == "":
		return turnBytesMax
	case c.class == broker.ClassPaced:
		ahead = 0
	case !c.machine.Perishable() && c.listing > 0:
		ahead = broker.ListingAhead
	case !c.machine.Perishable():
		ahead = 0
	case c.machine.HoldsFirstView():
		ahead = viewAhead
	}
	room, paused := c.set.account.Room(to, ahead)
	return min(room, c.restart.room(now, paused), turnBytesMax)
}

// admit implements consumer.Turn.Admit for the consumer that the worker runs.
func (w *worker) admit(to string, value []byte) bool {
	c := w.consumer
	if c.claim == nil {
		c.claim = &broker.Claim{Kind: broker.ClaimDelivery}
	}
	return c.claim.Admit(c.set.account, to, value)
}

// renewClaim reports whether a value that was declined is worth loading again.
func (c *Consumer) renewClaim() bool {
	to := c.machine.Destination()
	if to == "" {
		c.claim.Release()
		c.claim = nil
		return true
	}
	return c.claim.Renew(c.set.account, to)
}

func (c *Consumer) releaseClaim() {
	if c.claim != nil {
		c.claim.Release()
	}
}

const (
	restartStep     = int64(32 * time.Millisecond)
	restartBytesMin = 32 << 10
	restartStepsMax = 16
)

// restart is the slow start of a consumer that its client's server has paused. A pause takes a round trip to arrive, in
// which a consumer at full speed would send megabytes for each slow client. So it restarts at the rate of its previous
// cycle, and doubles that with every restartStep.
type restart struct {
	began, asked int64 // the start of the cycle, and the last call of room
	sent         int   // in this cycle
	first        int   // the bytes that the first step allows; 0: no limit
	paused       bool
}

// room returns how many bytes the consumer may send now.
func (r *restart) room(now int64, paused bool) int {
	steps := (now - r.began) / restartStep
	switch {
	case paused:
	case r.paused:
		r.began, r.sent, r.first, steps = now, 0, max(int(int64(r.sent)/max(steps, 1)), restartBytesMin), 0
	case now-r.asked > int64(time.Second): // Idle time says nothing about the link.
		r.began, r.sent, r.first = now, 0, 0
	}
	r.paused, r.asked = paused, now
	if r.first == 0 || steps > restartStepsMax {
		return math.MaxInt
	}
	return int(min(max(int64(r.first)<<max(steps, 0)-int64(r.sent), 0), turnBytesMax))
}
