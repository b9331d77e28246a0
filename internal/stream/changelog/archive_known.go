package changelog

import "math"

// Outside its window, a bucket still has the messages that were not removed, or were removed later. This file tells them
// from the revisions that are lost.

// The budget of a LossSearch. A stored message costs 1. A record must be read, so it also costs 1 for each KiB.
const lossBudget, retainedCost = 1 << 16, 16

// LossSearch finds revisions that neither the engine nor the archive has, with a bounded amount of work.
type LossSearch struct {
	a                *Archive
	budget           int
	stored, retained uint64 // the next revision in each, as of the last lookup
}

// SearchLosses starts a search.
func (a *Archive) SearchLosses() *LossSearch { return &LossSearch{a: a, budget: lossBudget} }

// First returns the first lost revision in [from, to], or to+1. If the budget runs out, it returns the first revision that
// it has not examined. from must be positive, and above the previous call's to.
func (s *LossSearch) First(from, to uint64) uint64 {
	for seq := from; seq <= to; seq++ {
		s.budget--
		if s.budget < 0 || !s.isStored(seq) && !s.isRetained(seq) {
			return seq
		}
	}
	return to + 1
}

func (s *LossSearch) isStored(seq uint64) bool {
	if s.stored < seq {
		s.stored = math.MaxUint64
		if next, ok := s.a.nextStored(seq); ok {
			s.stored = next
		}
	}
	return s.stored == seq
}

func (s *LossSearch) isRetained(seq uint64) bool {
	if s.retained < seq && s.a.Recording {
		s.retained = math.MaxUint64
		s.a.records(seq, func(rec *Record) bool {
			s.retained, s.budget = rec.Seq, s.budget-retainedCost-int(rec.bytes()>>10)
			return false
		})
	}
	return s.retained == seq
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
