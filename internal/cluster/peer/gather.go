package peer

import "time"

// A leader answers forwarded commands in batches. If clients wait for each acknowledgement, about as many new commands
// follow moments later, one at a time, and each would cost a socket write here and a wake-up at the leader. Sending
// them in one write delays a command by at most gatherWait, during which a busy leader is usually waiting for the rest
// anyway. See docs/dev/adr/0036-gathering-and-backpressure.md.
const (
	gatherFrom     = 4                // outcomes; lighter traffic is never delayed
	gatherUpTo     = 256              // larger bursts share their writes anyway
	gatherWait     = time.Millisecond // the longest delay of a command
	gatherBytesMax = 32 << 10         // the cost of a larger write is mostly copying
	gatherPauseMax = 256              // bursts without a wait, after repeated failures
)

// gathering delays commands that are forwarded to a leader, so that several share one socket write. If the expected
// commands do not arrive in time, it backs off exponentially. The outbox's lock guards it.
type gathering struct {
	unanswered int // commands that were sent and have no outcome yet
	want       int // commands that end the wait; 0 if there is none
	timer      *time.Timer
	holding    bool // the timer runs

	pause  int // bursts without a wait after the next failure
	paused int // bursts without a wait that are left
}

// answered records a batch of replies from the leader, before the clients get them. Each client will probably send its
// next command, so answered sets the number of commands to collect for one socket write. If many commands are still
// unanswered, the clients are not waiting for each reply, and nothing is delayed.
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

// hold counts a command that was queued for the leader, and reports whether to delay the socket write until more
// commands arrive. If they do not arrive within gatherWait, expire is called.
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

// expired is called when the expected commands have not arrived within gatherWait. It stops delaying the queued
// commands, and turns the delay off for an exponentially growing number of the leader's next reply batches.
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
