package changelog

import (
	"slices"

	"github.com/cleatkv/cleat/internal/subject"
)

// Bounds on the records that one call of Changes examines and holds.
const (
	changesMax      = 4096
	changesBytesMax = 4 << 20
)

// Changes calls fn, in revision order, for the messages with revisions in [from, to] that match the filter, whether
// they are in the engine or in the archive. It stops early if fn returns false or it reaches changesMax or
// changesBytesMax. It returns the revision at which to continue.
func (a *Archive) Changes(filter string, from, to uint64, fn func(*Record) bool) (next uint64) {
	retained, to := a.retained(filter, from, to)
	filters := []string{filter}
	for len(retained) > 0 || from <= to {
		end := to + 1
		if len(retained) > 0 {
			end = retained[0].Seq
		}
		for seq, _, ok := a.r.NextSeq(filters, from); ok && seq < end; seq, _, ok = a.r.NextSeq(filters, seq+1) {
			if m, ok := a.load(seq); !ok || !fn(&Record{Message: m}) {
				return seq
			}
		}
		if len(retained) > 0 {
			if !fn(&retained[0]) {
				return end
			}
			retained = retained[1:]
		}
		from = end + 1
	}
	return to + 1
}

// retained returns the archived records with revisions in [from, to] that match the filter. The result is complete up
// to upTo, which is lower than to if a limit was reached.
func (a *Archive) retained(filter string, from, to uint64) (found []Record, upTo uint64) {
	var examined, size uint64
	take := func(rec *Record) (room bool) {
		if examined++; subject.Match(filter, rec.Subject) {
			kept := *rec // The engine may reuse the bytes of rec.
			kept.Header, kept.Data = slices.Clone(rec.Header), slices.Clone(rec.Data)
			found, size = append(found, kept), size+rec.bytes()
		}
		return examined < changesMax && size < changesBytesMax
	}
	// For a single key, follow the key's chain of revisions instead of scanning the window. The chain runs from newest
	// to oldest, so the result is usable only if the whole chain fits within the limits.
	if subject.ValidLiteral(filter) {
		fits := true
		a.history(filter, to, func(rec *Record) bool {
			fits = rec.Seq < from || take(rec)
			return fits && rec.Seq >= from
		})
		if fits {
			slices.Reverse(found)
			return found, to
		}
		found, examined, size = nil, 0, 0
	}
	upTo = to
	a.records(from, func(rec *Record) bool {
		if rec.Seq <= to && !take(rec) {
			upTo = rec.Seq
		}
		return rec.Seq < upTo
	})
	return found, upTo
}
