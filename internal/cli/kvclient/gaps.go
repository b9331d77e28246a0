package kvclient

import (
	"math"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Gaps places the ranges of revisions that a list of changes may lack between its entries.
type Gaps struct {
	Report  func(api.RevisionRange) // receives the ranges between two entries, in order; may be nil
	History *api.History            // of the bucket; the revisions that it skipped are no gap

	pending []api.RevisionRange // oldest first
	oneKey  bool                // pending is a guess, which ends with the first entry
}

// Add appends ranges that follow the earlier ones.
func (g *Gaps) Add(ranges ...api.RevisionRange) { g.pending = append(g.pending, ranges...) }

// guess is for a list of the stored history, which is read with a watch. It assumes that any unlisted revision in
// [from, to] may be missing, unless the bucket has never removed one. One key loses its oldest revisions first.
func (g *Gaps) guess(b *natskv.Bucket, filter string, from, to uint64) {
	first, state := max(b.Info.Config.FirstSeq, 1), &b.Info.State
	g.oneKey = !subject.HasWildcard(filter)
	if from = max(from, first); from <= to && (state.FirstSeq > first || state.NumDeleted > 0) {
		g.Add(api.RevisionRange{From: from, To: to})
	}
}

// Reach reports the gap before the entry that is listed next.
func (g *Gaps) Reach(revision uint64) {
	if gap := g.take(revision); gap.From != 0 && g.Report != nil {
		for _, issued := range g.History.Issued(gap) {
			g.Report(issued)
		}
	}
}

// Skip drops the gap before an entry that precedes the list.
func (g *Gaps) Skip(revision uint64) { g.take(revision) }

// End reports the gap after the last entry.
func (g *Gaps) End() { g.Reach(math.MaxUint64) }

// take removes the ranges up to an entry, and returns one that spans those before it, or the zero value.
func (g *Gaps) take(revision uint64) (gap api.RevisionRange) {
	for len(g.pending) > 0 && g.pending[0].From <= revision {
		r := &g.pending[0]
		if r.From < revision {
			if gap.From == 0 {
				gap.From = r.From
			}
			gap.To = min(r.To, revision-1)
		}
		if r.To > revision && !g.oneKey {
			r.From = revision + 1
		} else {
			g.pending = g.pending[1:]
		}
	}
	return gap
}

// replay lists entries with their gaps. If limited is set, the list starts with the first entry.
func (g *Gaps) replay(entries []*Entry, limited bool, fn func(*Entry) error) error {
	if limited {
		g.Skip(entries[0].Revision())
	}
	for _, e := range entries {
		g.Reach(e.Revision())
		if err := fn(e); err != nil {
			return err
		}
	}
	g.End()
	return nil
}
