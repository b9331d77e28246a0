package changelog

import "math"

// Outside its window, a bucket still has the messages that were not removed, or were removed later. These methods tell
// them from the revisions that are lost.

// retainedCost is the budget that FirstMissing spends on a record, whose value it must read. A stored message costs 1.
const retainedCost = 16

// FirstMissing returns the first revision in [from, to] that neither the engine nor the archive has, or to+1. If the
// budget runs out, it returns the first revision that it has not examined.
func (a *Archive) FirstMissing(from, to uint64, budget *int) uint64 {
	var stored uint64
	for seq := from; seq <= to; seq++ {
		if *budget--; *budget < 0 {
			return seq
		}
		if stored < seq {
			stored = math.MaxUint64
			if next, ok := a.nextStored(seq); ok {
				stored = next
			}
		}
		if stored == seq {
			continue
		}
		*budget -= retainedCost
		if !a.Recording || a.Retained(seq).Seq == 0 {
			return seq
		}
	}
	return to + 1
}

// Previous returns the last revision below seq that the engine or the archive has, or 0.
func (a *Archive) Previous(seq uint64) uint64 {
	return max(lastBefore(1, seq, a.nextStored), lastBefore(1, seq, a.nextRetained))
}

func (a *Archive) nextStored(from uint64) (uint64, bool) {
	seq, _, ok := a.r.NextSeq(nil, from)
	return seq, ok
}

// HasLeftovers reports whether the archive still has records from before retention was last turned on. The removals
// between the two windows were not recorded.
func (w *Window) HasLeftovers() bool {
	at, ok := w.Oldest()
	return ok && at < w.Time
}
