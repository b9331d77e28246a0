package replica

import "time"

// A round is one batch of appends or reads that the leader sends to a quorum. It has a fixed cost in CPU time and
// fsyncs, however many requests share it. If the servers are close, that cost dominates, and it is fastest to keep one
// round in flight while the next batch grows. If they are far apart, network latency dominates, and a request should
// not wait for the round trip of an earlier round. A pipeline distinguishes the two cases by timing its rounds; see
// docs/dev/adr/0011-rounds-and-monitor-thread.md. Timing only decides when a round starts, so a wrong estimate costs
// latency or CPU time, never consistency.
const (
	pipelineFrom = 750 * time.Microsecond // below this network round-trip time, only large rounds overlap
	spacingMin   = 150 * time.Microsecond // about the CPU time of a round on all members
	depthMax     = 16                     // rounds that may start back to back
	floorWindow  = 5 * time.Second
)

// The fixed cost of a large round is negligible, so it waits neither for more commands nor for the previous round. The
// CPU then copies one round while the disk writes another.
const (
	largeRoundBytes = 256 << 10
	largeRoundsMax  = 3 // in flight
)

// floor estimates how long an operation takes without queueing: the smallest sample in the last two non-empty time
// windows.
type floor struct {
	current, previous time.Duration // 0 before the first sample
	began             time.Duration // when the current window began
}

func (f *floor) add(now, sample time.Duration) {
	switch {
	case f.current == 0:
		*f = floor{current: sample, previous: sample, began: now}
	case now-f.began > floorWindow:
		*f = floor{current: sample, previous: f.current, began: now}
	default:
		f.current = min(f.current, sample)
	}
}

func (f *floor) value() time.Duration { return min(f.current, f.previous) }

// pipeline decides when the next round of appends, or of reads, may start. The zero value allows one round in flight.
type pipeline struct {
	fastest  floor         // round duration without queueing
	queueing time.Duration // moving average of the round time above the floor
	started  time.Duration // when the last round started

	depth   int           // rounds that may start back to back; below 2, one round is in flight
	spacing time.Duration // minimum gap between rounds beyond depth, up to 2*depth in flight
}

// open reports whether network latency dominates, so that several rounds may be in flight.
func (p *pipeline) open() bool { return p.depth > 1 }

// admission is a pipeline's answer to whether a round may start.
type admission uint8

const (
	admitNow        admission = iota
	admitAfterPause           // once pipeline.spacing has passed, or the wait for more commands has ended
	admitAfterRound           // once a round completes
)

// admit reports whether the next round may start now, after a pause, or only after a round in flight has finished.
//
// With only a limit of depth rounds in flight, the rounds would start in bursts, and a request that just missed a burst
// would wait for most of a round trip. To shorten that wait, up to depth extra rounds may start, evenly spaced.
func (p *pipeline) admit(now time.Duration, inFlight int) admission {
	switch {
	case inFlight < max(p.depth, 1):
		return admitNow
	case !p.open() || inFlight >= 2*p.depth:
		return admitAfterRound
	case now-p.started < p.spacing:
		return admitAfterPause
	}
	return admitNow
}

// completed records the duration of a finished round (now - started), and recomputes how many rounds may be in flight
// and how far apart they start. sync is the time that a round spends in fsync, or 0 if it has no fsync.
func (p *pipeline) completed(now, started, sync time.Duration) {
	took := now - started
	if took <= 0 {
		return
	}
	if p.fastest.value() == 0 {
		// Assume heavy load at first, because one sample cannot distinguish network latency from queueing.
		p.queueing = 4 * took
	}
	p.fastest.add(now, took)
	fastest := p.fastest.value()
	// Cap each sample, so that one stall, which delays all rounds in flight, does not disable pipelining for long.
	p.queueing += (min(took-fastest, 2*p.queueing+spacingMin) - p.queueing) / 8

	network := fastest - sync
	if network < pipelineFrom {
		p.depth = 1
		return
	}
	// Queueing delay means that the CPU or the disk is saturated. The longer the delay, the further apart rounds start
	// and the fewer are in flight.
	p.spacing = max(spacingMin, sync, p.queueing/4, network/depthMax)
	p.depth = int(network / p.spacing)
}

// FastestRound returns how long this replica's recent replication rounds took without queueing, or 0 before the first.
// Any goroutine may call it.
func (r *Replica) FastestRound() time.Duration { return time.Duration(r.inflight.fastest.Load()) }

// retryAfterPause marks a replica whose next replication round must wait until pipeline.spacing has passed.
// Shard.SendLate then tries the round again.
func (s *Shard) retryAfterPause(r *Replica) {
	r.paused = true
	s.late(r)
}

// admitAppends reports whether a leader may start its next replication round now, after a pause, or only after a round
// in flight has finished.
func (r *Replica) admitAppends() admission {
	first, pending := r.pending.sizes()
	large := pending >= largeRoundBytes
	if !r.inflight.roundInFlight() {
		if !large && r.expectsCommands(r.shard.now) && r.pending.await(r.inflight.gather.Want) {
			return admitAfterPause
		}
		return admitNow
	}
	if r.inflight.bytes+first > uncommittedBytesMax {
		return admitAfterRound
	}
	a := r.inflight.pipeline.admit(r.shard.now, r.inflight.rounds)
	if large && r.inflight.rounds < largeRoundsMax {
		a = admitNow
	}
	if a != admitAfterRound && r.raft.BasicStatus().LeadTransferee != 0 {
		return admitAfterRound // Raft would drop the round, and its requeued commands must not overtake those in flight.
	}
	return a
}

// resumeProposals is called for a replica that is holding back its proposals. If the next replication round may start,
// it schedules the pending proposals. If the round is only waiting for a delay to pass, it schedules a retry.
func (s *Shard) resumeProposals(r *Replica) {
	switch {
	case r.awaitsBulk: // The window wakes it.
	case !r.full():
		r.held = false
		if r.pending.resume() {
			s.push(event{kind: evProposals, r: r})
		}
	case r.admitAppends() == admitAfterPause && r.pending.resume():
		s.retryAfterPause(r)
	}
}
