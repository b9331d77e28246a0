package changelog

import (
	"slices"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Bounds on the work for one page of changes.
const (
	changesMax      = 4096     // records that are examined in revision order, or found by key
	changesBytesMax = 16 << 20 // of those records
	changesKeysMax  = 16384    // keys whose chains are followed instead of scanning the window

	// chainCost is about how many records a scan passes in the time that it takes to look up one by its key.
	chainCost = 8
	// backwardStep is how many revisions a backward scan reads at a time. Engines iterate only forward.
	backwardStep = 64
)

// Unretained returns an archive without records, whose changes are the messages that r stores.
func Unretained(r storage.Reader) *Archive { return &Archive{r: r} }

// changeSearch finds the revisions for one page of changes. It scans the window while that yields enough matches, and
// otherwise follows the chains of the matching keys.
type changeSearch struct {
	*Archive
	filters []string
	set     subject.Set

	found           []uint64
	examined, bytes uint64
}

func (s *changeSearch) exhausted() bool {
	return s.examined >= changesMax || s.bytes >= changesBytesMax
}

func (s *changeSearch) examine(rec *Record) {
	s.examined, s.bytes = s.examined+1, s.bytes+rec.bytes()
	if s.set.Match(rec.Subject) {
		s.found = append(s.found, rec.Seq)
	}
}

// Changes calls fn, in revision order, for the messages with revisions in [from, to] that match the filters, whether
// they are in the engine or in the archive. It stops early if fn returns false or after a bounded amount of work, and
// returns the revision at which to continue.
func (a *Archive) Changes(filters []string, from, to uint64, fn func(*Record) bool) (next uint64) {
	s := changeSearch{Archive: a, filters: filters, set: subject.NewSet(filters)}
	to = s.forward(from, to)
	stored, _, more := a.r.NextSeq(filters, from)
	for retained := s.found; ; {
		switch {
		case more && stored <= to && (len(retained) == 0 || stored < retained[0]):
			if !a.deliver(stored, false, fn) {
				return stored
			}
			stored, _, more = a.r.NextSeq(filters, stored+1)
		case len(retained) == 0:
			return to + 1
		case !a.deliver(retained[0], true, fn):
			return retained[0]
		default:
			retained = retained[1:]
		}
	}
}

// LastChanges is like Changes, but starts at the newest revision and stops after limit messages. It returns the newest
// revision that remains to be listed. from must be positive.
func (a *Archive) LastChanges(filters []string, from, to uint64, limit int, fn func(*Record) bool) (next uint64) {
	limit = min(limit, changesMax)
	var stored []uint64
	s := changeSearch{Archive: a, filters: filters, set: subject.NewSet(filters)}
	step := func(low, high uint64) {
		for seq, subj, ok := a.r.NextSeq(nil, low); ok && seq <= high; seq, subj, ok = a.r.NextSeq(nil, seq+1) {
			s.examined++
			if s.set.Match(subj) {
				stored = append(stored, seq)
			}
		}
		s.scan(low, high, func() bool { return false })
	}
	// Invariant: every match above rest has been found.
	rest := to
	for rest >= from && len(stored)+len(s.found) < limit && !s.exhausted() {
		before := s.examined
		low := rest - min(rest-from, backwardStep-1)
		step(low, rest)
		if s.examined > before {
			rest = low - 1
		} else { // Skip the gap, which after a restore is huge.
			rest = max(lastBefore(from, low, a.nextStored), lastBefore(from, low, s.nextRetained))
		}
	}
	if n := len(stored) + len(s.found); rest >= from && n < limit {
		// At this density, the scan would have to pass about this many more records.
		ahead := rest - from
		if n > 0 {
			ahead = min(ahead, s.examined*uint64(limit-n)/uint64(n))
		}
		if keys, ok := s.keys(ahead); ok && uint64(n)*chainCost < s.examined {
			stored, rest = append(stored, s.lastByKey(keys, from, rest, limit-n)...), from-1
		}
	}
	slices.Sort(stored)
	all := slices.Concat(stored, s.found)
	slices.Sort(all)
	for _, seq := range slices.Backward(all) {
		if _, inEngine := slices.BinarySearch(stored, seq); !a.deliver(seq, !inEngine, fn) {
			return seq
		}
		limit--
		if limit == 0 {
			return seq - 1
		}
	}
	return rest
}

func (a *Archive) deliver(seq uint64, retained bool, fn func(*Record) bool) (ok bool) {
	var rec Record
	if retained {
		rec, ok = a.record(seq)
	} else {
		rec.Message, ok = a.load(seq)
	}
	return ok && fn(&rec)
}

// lastBefore bisects for the last revision in [low, high) that next finds. It returns low-1 if there is none.
func lastBefore(low, high uint64, next func(from uint64) (uint64, bool)) uint64 {
	for low < high {
		middle := low + (high-low)/2
		if seq, ok := next(middle); ok && seq < high {
			low = seq + 1
		} else {
			high = middle
		}
	}
	return low - 1
}

// scan examines the records in [from, to] until enough returns true, and returns the revision up to which it got.
func (s *changeSearch) scan(from, to uint64, enough func() bool) uint64 {
	if !s.Recording {
		return to
	}
	s.records(from, func(rec *Record) bool {
		if rec.Seq <= to {
			s.examine(rec)
			if enough() {
				to = rec.Seq
			}
		}
		return rec.Seq < to
	})
	return to
}

// forward finds the first matching records of [from, to], in order, and returns the revision up to which it has all.
func (s *changeSearch) forward(from, to uint64) uint64 {
	// A short scan measures the density of the matches.
	scanned := s.scan(from, to, func() bool { return s.examined >= changesMax/8 || s.exhausted() })
	matches := uint64(len(s.found))
	if scanned == to {
		return to
	}
	span := to - scanned
	if matches > 0 {
		span = min(span, s.examined*changesMax/matches/2)
	}
	if matches*chainCost < s.examined {
		for keys, ok := s.keys(span); ok && span > s.examined; span /= 4 {
			if s.allByKey(keys, scanned+1, scanned+span) {
				return scanned + span
			}
		}
	}
	return s.scan(scanned+1, to, s.exhausted)
}

// keys returns the matching keys, unless following their chains would cost more than scanning that many records.
func (s *changeSearch) keys(records uint64) (keys []string, ok bool) {
	left := int(min(records/chainCost, changesKeysMax))
	add := func(subj string) bool {
		if s.set.Match(subj) {
			keys = append(keys, subj)
		}
		left--
		return left >= 0
	}
	budget := left
	s.r.Subjects(s.filters, "", func(subj string, _ storage.SubjectState) bool { return add(subj) })
	if left < 0 {
		return nil, false
	}
	left = budget // Most keys are in both places.
	include, _ := subject.SplitFilters(s.filters)
	for _, filter := range include {
		s.subjects(filter, "", add)
	}
	slices.Sort(keys)
	return slices.Compact(keys), left >= 0
}

// allByKey finds the keys' records in [from, to]. It finds none and returns false if there are too many.
func (s *changeSearch) allByKey(keys []string, from, to uint64) bool {
	attempt := changeSearch{set: s.set}
	for _, key := range keys {
		s.history(key, to, func(rec *Record) bool {
			if rec.Seq >= from {
				attempt.examine(rec)
			}
			return rec.Seq > from && !attempt.exhausted()
		})
		if attempt.exhausted() {
			return false
		}
	}
	slices.Sort(attempt.found)
	s.found = append(s.found, attempt.found...)
	return true
}

// lastByKey finds the keys' newest limit records in [from, to], and returns as many of their stored revisions.
func (s *changeSearch) lastByKey(keys []string, from, to uint64, limit int) (stored []uint64) {
	var retained []uint64
	// keep adds a revision to a list of the newest ones, and reports whether an older revision could still be added.
	keep := func(newest *[]uint64, seq uint64) bool {
		if seq < from || seq > to {
			return false
		}
		at, _ := slices.BinarySearch(*newest, seq)
		*newest = slices.Insert(*newest, at, seq)
		if len(*newest) > limit {
			*newest = (*newest)[1:]
			from = max(from, (*newest)[0])
		}
		return seq > from
	}
	for _, key := range keys {
		s.r.SubjectSeqs(key, from, func(seq uint64) bool {
			keep(&stored, seq)
			return seq < to
		})
	}
	for i := 0; s.Recording && i < len(keys); i++ {
		s.history(keys[i], to, func(rec *Record) bool { return keep(&retained, rec.Seq) })
	}
	s.found = append(s.found, retained...)
	return stored
}
