package replica

import "time"

// Clients that wait for each acknowledgement split into two groups: one is in the round in flight, and the other waits for
// the next. Each put then takes two rounds. If the leader delays the next round until the clients of the previous one are
// back, all of them share one round and one fsync. See docs/adr/0036-gathering-and-backpressure.md.
const (
	gatherFrom = 8               // commands; lighter traffic is never delayed
	gatherUpTo = packCommandsMax // larger rounds gain little, and would leave the CPU idle during the fsync

	// A wait lasts at most as long as an fsync, within these bounds.
	gatherWaitMin = 3 * time.Millisecond
	gatherWaitMax = 20 * time.Millisecond

	gatherPauseMax = 256 // rounds without a wait, after repeated failures

	slowSync = time.Millisecond // below it, a round of a single voter is too cheap to wait for
)

// gathering decides whether a leader delays its next round for the commands that it expects. A wait has failed if they do
// not come, or if many others arrive during the round, because then commands do not follow acknowledgements. Failures make
// waits exponentially rarer.
type gathering struct {
	want     int           // pending commands that end the wait; 0 if there was no wait for this round
	deadline time.Duration // by the shard's clock

	pause  int // rounds without a wait after the next failure
	paused int // rounds without a wait that are left
}

// completed judges the wait before a round that has answered some commands while others became pending, and plans the next.
func (g *gathering) completed(now, sync time.Duration, answered, pending int) {
	switch {
	case g.want == 0:
	case answered >= g.want && pending <= answered/4:
		g.pause /= 2
	default:
		g.paused, g.pause = g.pause, min(2*g.pause+1, gatherPauseMax)
	}
	g.want = 0
	switch want := pending + answered - answered/16; { // A few stragglers are not worth waiting for.
	case want < gatherFrom || want > gatherUpTo:
	case g.paused > 0:
		g.paused--
	default:
		g.want, g.deadline = want, now+min(max(sync, gatherWaitMin), gatherWaitMax)
	}
}

// waits reports whether the next round is to wait for more commands.
func (g *gathering) waits(now time.Duration, pending *pendingProposals) bool {
	return g.want > 0 && now < g.deadline && pending.await(g.want)
}

// completeRound records the end of the round whose last batch is p, before its waiters are notified.
func completeRound(r *Replica, p *pack) {
	f, now, sync := &r.inflight, r.shard.now, r.shard.writes.sync.value()
	f.pipeline.completed(now, p.started, sync)
	timed := sync > 0 // A clock that stands still would never end a wait.
	if !timed || f.rounds > 0 || f.pipeline.open() || sync < slowSync && soleVoter(r.conf, r.cfg.ID) {
		f.gathering.want = 0
		return
	}
	f.gathering.completed(now, sync, f.roundSize, r.pending.count())
}
