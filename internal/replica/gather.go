package replica

import "time"

// Clients that wait for each acknowledgement before their next put tend to split into two sets. One set has its puts in
// the current replication round, while the other waits for the next round. Each put then takes the time of two rounds.
// If the leader delays the next round until the clients that it just acknowledged have sent their next puts, all
// clients share one round and one fsync (group commit). See docs/dev/adr/0036-gathering-and-backpressure.md.
const (
	gatherFrom = 8               // commands; lighter traffic is never delayed
	gatherUpTo = packCommandsMax // larger rounds gain little, and would leave the CPU idle during the fsync

	// The leader waits for more commands for at most the duration of one fsync, clamped to these bounds.
	gatherWaitMin = 3 * time.Millisecond
	gatherWaitMax = 20 * time.Millisecond

	gatherPauseMax = 256 // rounds without a wait, after repeated failures

	slowSync = time.Millisecond // with a single voter and faster fsyncs, rounds are too cheap to delay
)

// gathering decides whether a leader delays its next replication round so that more commands can join it. A delay has
// failed if the expected commands do not arrive, or if many others arrive during the round. Both mean that clients are
// not waiting for acknowledgements before they send. After failures, delays are tried exponentially less often.
type gathering struct {
	want     int           // pending commands that end the wait; 0 if there was no wait for this round
	deadline time.Duration // by the shard's clock

	pause  int // rounds without a wait after the next failure
	paused int // rounds without a wait that are left
}

// completed is called when a replication round ends. It checks whether delaying that round paid off, and decides
// whether to delay the next one. answered is the number of commands in the round, and pending is the number queued for
// the next one.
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

// waits reports whether the leader should delay its next replication round so that more commands can join it.
func (g *gathering) waits(now time.Duration, pending *pendingProposals) bool {
	return g.expects(now) && pending.await(g.want)
}

// expects reports whether the leader still expects more commands from the clients that it acknowledged in the last
// replication round.
func (g *gathering) expects(now time.Duration) bool { return g.want > 0 && now < g.deadline }

// completeRound records that a replication round has ended. p is the round's last batch. It is called before the
// proposers are notified.
func completeRound(r *Replica, p *pack) {
	f, now, sync := &r.inflight, r.shard.now, r.shard.writes.sync.value()
	f.pipeline.completed(now, p.started, sync)
	timed := sync > 0 // Never wait if the clock does not advance, because the deadline would never pass.
	if !timed || f.rounds > 0 || f.pipeline.open() || sync < slowSync && soleVoter(r.conf, r.cfg.ID) {
		f.gathering.want = 0
		return
	}
	f.gathering.completed(now, sync, f.roundSize, r.pending.count())
}
