package peer

import "time"

// A leader answers a round's forwarded commands together. If their clients wait for each acknowledgement, about as many
// new commands follow moments later, one at a time, and each would cost a socket write here and a wake-up at the leader.
// The leader delays its next round until they have all arrived, so they lose nothing by traveling in one write. See
// docs/adr/0036-gathering-and-backpressure.md.
const (
	gatherFrom     = 4                // outcomes; lighter traffic is never delayed
	gatherUpTo     = 256              // larger bursts share their writes anyway
	gatherWait     = time.Millisecond // the longest delay of a command
	gatherBytesMax = 32 << 10         // the cost of a larger write is mostly copying
	gatherPauseMax = 256              // bursts without a wait, after repeated failures
)

// gathering decides whether forwarded commands wait in an outbox for more. A wait that times out has failed, and waits
// are then tried exponentially less often. The outbox's lock guards it.
type gathering struct {
	unanswered int // commands that were sent and have no outcome yet
	want       int // commands that end the wait; 0 if there is none
	timer      *time.Timer
	holding    bool // the timer runs

	pause  int // bursts without a wait after the next failure
	paused int // bursts without a wait that are left
}

// answered records a burst of outcomes, before their clients are acknowledged, and plans the next wait. Commands that
// remain unanswered show that clients do not move in step with the leader's rounds.
func (g *gathering) answered(outcomes int) {
	g.unanswered = max(g.unanswered-outcomes, 0)
	switch {
	case g.holding:
	case outcomes < gatherFrom || outcomes > gatherUpTo || g.unanswered > outcomes/4:
		g.want = 0
	case g.paused > 0:
		g.paused--
		g.want = 0
	default:
		g.want = outcomes - outcomes/16
	}
}

// hold records a queued command and reports whether it may wait. expire is called if the wait times out.
func (g *gathering) hold(queuedBytes int, expire func()) bool {
	g.unanswered++
	if g.want == 0 {
		return false
	}
	if g.want--; g.want == 0 || queuedBytes >= gatherBytesMax {
		g.pause /= 2
		g.stop()
		return false
	}
	switch {
	case g.holding:
	case g.timer == nil:
		g.timer = time.AfterFunc(gatherWait, expire)
	default:
		g.timer.Reset(gatherWait)
	}
	g.holding = true
	return true
}

// expired records that the expected commands did not arrive in time.
func (g *gathering) expired() {
	if g.holding {
		g.paused, g.pause = g.pause, min(2*g.pause+1, gatherPauseMax)
		g.stop()
	}
}

func (g *gathering) stop() {
	if g.holding {
		g.timer.Stop()
	}
	g.want, g.holding = 0, false
}
