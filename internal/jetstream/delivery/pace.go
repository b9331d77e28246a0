package delivery

import "math"

// The broker keeps a watcher's deliveries until its client's link can take them. Initial values stay in their frozen view, so
// the watcher hands them over just in time. Changes can leave the change window, expire or be purged, so it hands them over
// as early as flow control and the connection's limit allow.

// viewAhead is how much of its initial values a watcher hands over early if changes are waiting behind them. The bound keeps
// a fleet that loads a busy bucket from holding a copy of it for each client.
const viewAhead = 8 << 20

// turnBytes returns the size of the next turn, which is 0 if the client's connection has no room. c.mu is held.
func (c *Consumer) turnBytes() int {
	if !c.paced {
		return turnBytesMax
	}
	to, ahead := c.machine.Destination(), math.MaxInt
	switch {
	case to == "":
		return turnBytesMax
	case !c.machine.Perishable():
		ahead = 0
	case c.machine.HoldsFirstView():
		ahead = viewAhead
	}
	return min(c.set.account.Room(to, ahead), turnBytesMax)
}
