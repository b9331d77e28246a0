// Package gather decides when to delay a batch so that more commands can join it (ADR 36).
//
// Clients that wait for each acknowledgement send their next commands right after a batch is answered. A short wait for
// them lets one fsync or socket write serve them all. Other clients gain nothing from it, so the policy backs off
// exponentially after waits that did not help. The caller keeps the time, and reports whether each wait helped.
package gather

const pauseMax = 256

// Policy holds the state of the delays for one queue of commands. The zero value is ready for use.
type Policy struct {
	Want int // the number of commands that ends the current wait; 0 if not waiting

	pause  int // how many batches to send without a wait after the next failure
	paused int // how many more batches to send without a wait
}

// Expected returns how many commands to expect after a batch of answers. A few stragglers are not worth waiting for.
func Expected(answered int) int { return answered - answered/16 }

// Begin starts a wait for n commands, unless waits are paused.
func (p *Policy) Begin(n int) {
	p.Want = n
	if p.paused > 0 {
		p.Want, p.paused = 0, p.paused-1
	}
}

// End ends the current wait, if there is one, and records whether it paid off.
func (p *Policy) End(paidOff bool) {
	switch {
	case p.Want == 0:
	case paidOff:
		p.pause /= 2
	default:
		p.paused, p.pause = p.pause, min(2*p.pause+1, pauseMax)
	}
	p.Want = 0
}
