package replica

import "time"

// A round of appends or reads has a fixed cost in CPU time and fsyncs, however many requests share it. If the servers
// are close, that cost dominates, and one round in flight with a growing batch behind it is fastest. If they are far
// apart, the network dominates, and a request should not wait for the round trip of an earlier round. A pipeline
// distinguishes the two by timing its rounds; see docs/adr/0011-rounds-and-monitor-thread.md. Timing only decides when
// a round starts, so a wrong estimate costs latency or CPU time, never consistency.
const (
	pipelineFrom = 750 * time.Microsecond // network time below which one round is in flight
	spacingMin   = 150 * time.Microsecond // about the CPU time of a round on all members
	depthMax     = 16                     // rounds that may start back to back
	floorWindow  = 5 * time.Second
)

// floor estimates how long an operation takes without queueing: the minimum of the last two windows that had samples.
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

// pipeline decides when the next round of one kind may start. The zero value allows one round in flight.
type pipeline struct {
	fastest  floor         // of round times
	queueing time.Duration // moving average of the round time above the floor
	started  time.Duration // when the last round started

	depth   int           // rounds that may start back to back; below 2, one round is in flight
	spacing time.Duration // between further rounds, up to twice the depth
}

// open reports whether network latency dominates, so that several rounds may be in flight.
func (p *pipeline) open() bool { return p.depth > 1 }

// admission is a pipeline's answer to whether a round may start.
type admission uint8

const (
	admitNow        admission = iota
	admitAfterPause           // once the spacing has passed, or a gathering has ended
	admitAfterRound           // once a round completes
)

// admit reports when a round may start, given the number of rounds in flight.
//
// A window alone would let its rounds bunch up, and a request that just missed them would wait for most of a round
// trip. Evenly spaced rounds beyond the window close such gaps.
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

// completed records a round that started at the given time, and derives the depth. sync is the duration of the fsync
// that such a round includes, or 0.
func (p *pipeline) completed(now, started, sync time.Duration) {
	took := now - started
	if took <= 0 {
		return
	}
	if p.fastest.value() == 0 {
		p.queueing = 4 * took // A single sample cannot tell distance from load.
	}
	p.fastest.add(now, took)
	fastest := p.fastest.value()
	// The cap keeps one stall, which delays all rounds in flight, from closing the pipeline for long.
	p.queueing += (min(took-fastest, 2*p.queueing+spacingMin) - p.queueing) / 8

	network := fastest - sync
	if network < pipelineFrom {
		p.depth = 1
		return
	}
	// Queueing delay means that the CPU or the disk is saturated, so it widens the spacing and lowers the depth.
	p.spacing = max(spacingMin, sync, p.queueing/4, network/depthMax)
	p.depth = int(network / p.spacing)
}

// retryAfterPause makes SendLate schedule a turn for a replica whose next round waits for the spacing.
func (s *Shard) retryAfterPause(r *Replica) {
	r.paused = true
	s.late(r)
}

// admitAppends reports when a leader may propose its next round.
func admitAppends(r *Replica) admission {
	if !r.inflight.roundInFlight() {
		if r.inflight.gathering.waits(r.shard.now, &r.pending) {
			return admitAfterPause
		}
		return admitNow
	}
	a := r.inflight.pipeline.admit(r.shard.now, r.inflight.rounds)
	if a != admitAfterRound && r.raft.BasicStatus().LeadTransferee != 0 {
		return admitAfterRound // Raft would drop the round, and its requeued commands must not overtake those in flight.
	}
	return a
}

// resumeProposals lets the commands of a replica that held them back wake the shard again, as soon as a round may start.
func (s *Shard) resumeProposals(r *Replica) {
	switch {
	case r.awaitsBulk: // The window wakes it.
	case !r.full():
		if r.held = false; r.pending.resume() {
			s.push(event{kind: evProposals, r: r})
		}
	case admitAppends(r) == admitAfterPause && r.pending.resume():
		s.retryAfterPause(r)
	}
}
