package peer

import (
	"time"

	"github.com/cleatkv/cleat/internal/sys/gather"
)

// A leader answers forwarded commands in batches. If clients wait for each acknowledgement, about as many new commands
// follow moments later, one at a time, and each would cost a socket write here and a wake-up at the leader. Sending
// them in one write delays a command by at most gatherWait, during which a busy leader is usually waiting for the rest
// anyway. See docs/dev/adr/0036-gathering-and-backpressure.md.
const (
	gatherFrom     = 4                // outcomes; lighter traffic is never delayed
	gatherUpTo     = 256              // larger bursts share their writes anyway
	gatherWait     = time.Millisecond // the longest delay of a command
	gatherBytesMax = 32 << 10         // the cost of a larger write is mostly copying
)

// writeDelay delays commands that are forwarded to a leader, so that several share one socket write. If the expected
// commands do not arrive in time, it backs off exponentially. The outbox's lock guards it.
type writeDelay struct {
	unanswered int // commands that were sent and have no outcome yet
	policy     gather.Policy
	timer      *time.Timer
	holding    bool // the timer runs
}

// answered records a batch of replies from the leader, before the clients get them. Each client will probably send its
// next command, so answered sets the number of commands to collect for one socket write. If many commands are still
// unanswered, the clients are not waiting for each reply, and nothing is delayed.
func (g *writeDelay) answered(outcomes int) {
	g.unanswered = max(g.unanswered-outcomes, 0)
	switch {
	case g.holding:
	case outcomes < gatherFrom || outcomes > gatherUpTo || g.unanswered > outcomes/4:
		g.policy.Want = 0
	default:
		g.policy.Begin(gather.Expected(outcomes))
	}
}

// hold counts a command that was queued for the leader, and reports whether to delay the socket write until more
// commands arrive. If they do not arrive within gatherWait, expire is called.
func (g *writeDelay) hold(queuedBytes int, expire func()) bool {
	g.unanswered++
	if g.policy.Want == 0 {
		return false
	}
	if g.policy.Want == 1 || queuedBytes >= gatherBytesMax {
		g.policy.End(true)
		g.stop()
		return false
	}
	g.policy.Want--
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
func (g *writeDelay) expired() {
	if g.holding {
		g.policy.End(false)
		g.stop()
	}
}

func (g *writeDelay) stop() {
	if g.holding {
		g.timer.Stop()
	}
	g.policy.Want, g.holding = 0, false
}
