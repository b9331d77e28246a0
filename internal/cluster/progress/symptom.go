package progress

import (
	"cmp"
	"slices"
	"time"
)

const (
	stalledAfter = time.Second // an fsync in flight

	// A disk that takes diskFactor times as long as others delays reads from delayedFrom, and is a fault from slowFrom.
	diskFactor  = 4
	delayedFrom = 30 * time.Millisecond
	slowFrom    = 250 * time.Millisecond

	// A server is sluggish if its links have a delay of sluggishFrom, and linkFactor times that between the others.
	linkFactor   = 8
	sluggishFrom = 60 * time.Millisecond
	// throttledFrom applies instead to a process at its CPU limit. A quota of half a core pauses it for only 50 ms.
	throttledFrom = 30 * time.Millisecond
	// fullLinkFrom applies to a link that this server fills, because pacing leaves a queue in each direction.
	// Packet loss fills a link too, so it must be below the 200 ms of one TCP retransmission.
	fullLinkFrom = 180 * time.Millisecond

	// A peer would serve a CPU-bound server's load better if it has cpuFactor times that server's CPU time to spare.
	cpuFactor = 3
)

// symptom returns the fault that the measurements suggest, and whether the latest of them still shows it.
func (t *Tracker) symptom(v *View, o Observation) (f Fault, present bool) {
	fasterDisk := func(p Peer) bool {
		r := v.Peers[p.Server]
		return r.Measured && diskFactor*max(r.Sync, r.Latest) <= v.Own.Sync
	}
	switch {
	case v.Own.Pending > stalledAfter:
		return DiskStalled, true
	case o.Frozen:
		return Frozen, true
	case min(v.Own.Sync, v.Own.Latest) >= slowFrom && majorityOfOthers(o.Peers, fasterDisk):
		return DiskSlow, true
	case v.lagging:
		return Lagging, true
	case majorityOfOthers(o.Peers, func(p Peer) bool { return t.answersSooner(v, p) }):
		// One bad link is not enough, because either end may be the cause.
		return Sluggish, slices.ContainsFunc(o.Peers, func(p Peer) bool {
			return max(t.peer(p.Server).link.delay.latest(), t.cpu.wait.latest()) >= throttledFrom
		})
	}
	return None, false
}

// answersSooner reports whether a peer has a much steadier link to another server than to this one, and whether it could
// keep that up with this server's load.
func (t *Tracker) answersSooner(v *View, p Peer) bool {
	r, link := v.Peers[p.Server], &t.peer(p.Server).link
	cpuTime, cpuWait := t.cpu.time.median(), t.cpu.wait.median()
	back, _ := r.link(v.Self)
	delay, from := max(back.Delay, link.delay.median()), sluggishFrom
	cpuBound := linkFactor*cpuWait >= delay
	switch {
	case cpuBound && cmp.Or(r.SpareCPU, v.Own.SpareCPU) < cpuFactor*cpuTime:
		return false
	case cpuBound && v.Own.SpareCPU < cpuTime/4:
		from = throttledFrom
	case link.wasFull(t.updated) && cpuWait < sluggishFrom: // No queue in a link explains a wait for a CPU.
		from = max(fullLinkFrom, link.roundTrip())
	}
	return delay >= from && slices.ContainsFunc(r.Links, func(l Link) bool { return l.Server != v.Self && linkFactor*l.Delay <= delay })
}
