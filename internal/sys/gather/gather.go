// Package gather decides when to delay work so that more commands can join it (ADR 36).
//
// Clients that wait for each acknowledgement send their next commands right after a batch is answered. A short wait for
// them lets one fsync or socket write serve all. Other clients gain nothing from it, so after waits that did not pay
// off, waits become exponentially rarer. The caller owns the clock and judges each wait.
package gather

const pauseMax = 256

// Policy is the state of one place that gathers commands. The zero value is ready for use.
type Policy struct {
	Want int // commands that end the current wait; 0 if there is none

	pause  int // batches without a wait after the next failure
	paused int // batches without a wait that are left
}

// Expected returns how many commands to expect after a batch of answers. A few stragglers are not worth waiting for.
func Expected(answered int) int { return answered - answered/16 }

// Begin starts a wait for n commands, unless waits are paused.
func (p *Policy) Begin(n int) {
	if p.Want = n; p.paused > 0 {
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
