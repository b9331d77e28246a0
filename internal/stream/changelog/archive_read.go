package changelog

import (
	"cmp"
	"errors"
	"slices"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Moment identifies a past state of a bucket. Keys can expire between two revisions, so a Moment without a Time means
// the state immediately after revision Seq was stored.
type Moment struct {
	Seq  uint64
	Time int64 // 0: right after Seq was stored; else Seq is the newest revision at this log time

	// OriginTime is set if Seq is a mirrored revision, and says when the origin was in this state. A mirror that lags expires
	// keys before it receives earlier changes, so there the order of its own removals says nothing.
	OriginTime int64
}

// MomentAt returns the moment of a log time.
func (a *Archive) MomentAt(t int64) Moment { return Moment{Seq: a.seqAfter(t) - 1, Time: t} }

// Covers reports whether the archive has every removal since the moment.
func (a *Archive) Covers(at Moment) bool {
	if at.Time == 0 {
		return at.Seq >= a.FirstRevision()
	}
	return at.Time >= a.Time && at.Seq >= a.Seq
}

// goneAt reports whether the record's message had already been removed at the given moment. The record's revision must
// be at most at.Seq.
func (rec *Record) goneAt(at Moment) bool {
	byTime := at.Time != 0 && rec.Removed <= at.Time
	switch {
	case rec.After == at.Seq:
		return rec.Is(Displaced) || byTime
	case rec.After > at.Seq:
		return rec.Is(Expired) && byTime // Expiry is applied a little after the deadline.
	}
	return true
}

// expiredAfter reports whether a mirror has expired the record at a deadline that its origin had not reached at the moment.
func (rec *Record) expiredAfter(at Moment) bool {
	return rec.Is(Expired) && at.OriginTime != 0 && at.OriginTime < min(rec.Removed, cmp.Or(max(rec.Expires, 0), rec.Removed))
}

// Get returns the newest message that a key had at a moment, which the archive must cover. It may be a marker, or
// Erased.
func (a *Archive) Get(subj string, at Moment) (found Record, ok bool) {
	var stored uint64
	if st, there := a.r.Subject(subj); there && st.Last <= at.Seq {
		stored = st.Last
	} else if there && st.First <= at.Seq {
		a.r.SubjectSeqs(subj, st.First, func(seq uint64) bool {
			if seq <= at.Seq {
				stored = seq
			}
			return seq < at.Seq
		})
	}
	newest := true
	a.history(subj, at.Seq, func(rec *Record) bool {
		if rec.Seq < stored {
			return false
		}
		if !rec.goneAt(at) || newest && rec.expiredAfter(at) {
			found, ok = *rec, true
			return false
		}
		newest = false
		if a.leftMarker(rec) { // The key ended at that deadline, although its older revisions went only with the marker.
			stored = 0
			return false
		}
		return !rec.Is(Oldest) || rec.After > at.Seq // Otherwise all older revisions were removed before this one.
	})
	if ok || stored == 0 {
		return found, ok
	}
	found.Message, ok = a.load(stored)
	return found, ok
}

// leftMarker reports whether a record has expired as the newest of several revisions, and was replaced by a marker.
func (a *Archive) leftMarker(rec *Record) bool {
	if !rec.Is(Expired) || rec.Is(Oldest) {
		return false
	}
	next := a.Revision(rec.After + 1)
	return next.Subject == rec.Subject && header.IsExpiryMarker(next.Header)
}

// Revision returns the message with a revision from the engine or the archive, or the zero value. An erased message has
// no header or data.
func (a *Archive) Revision(seq uint64) storage.Message {
	m, err := a.r.Load(seq)
	if errors.Is(err, storage.ErrNotFound) {
		return a.Retained(seq)
	}
	a.fail(err)
	return m
}

func (a *Archive) load(seq uint64) (storage.Message, bool) {
	m, err := a.r.Load(seq)
	a.err = errors.Join(a.err, err)
	return m, err == nil
}

// Keys returns, in byte order, up to limit subjects greater than after that match the filter and have a message in the
// engine or the archive.
func (a *Archive) Keys(filter, after string, limit int) []string {
	return a.KeysOf([]string{filter}, after, limit)
}

// KeysOf is like Keys, but takes a list of filters.
func (a *Archive) KeysOf(filters []string, after string, limit int) []string {
	var stored, retained []string
	a.r.Subjects(filters, after, func(subj string, _ storage.SubjectState) bool {
		stored = append(stored, subj)
		return len(stored) < limit
	})
	set := subject.NewSet(filters)
	include, _ := subject.SplitFilters(filters)
	for _, filter := range include {
		enough := len(retained) + limit
		a.subjects(filter, after, func(subj string) bool {
			if len(stored) == limit && subj > stored[limit-1] {
				return false
			}
			if subject.Match(filter, subj) && set.Match(subj) {
				retained = append(retained, subj)
			}
			return len(retained) < enough
		})
	}
	all := slices.Concat(stored, retained)
	slices.Sort(all)
	all = slices.Compact(all)
	return all[:min(limit, len(all))]
}

// seqAfter returns the first revision stored after t, or the next revision if there is none.
func (a *Archive) seqAfter(t int64) uint64 {
	if st := a.r.State(); t >= st.LastTime {
		return st.LastSeq + 1
	}
	found := a.r.SeqAtTime(t + 1)
	for low, high := uint64(1), found; low < high; { // Times increase with revisions.
		middle := low + (high-low)/2
		var next Record
		a.records(middle, func(rec *Record) bool {
			next = *rec
			return false
		})
		switch {
		case next.Seq == 0:
			high = middle
		case next.Time > t:
			found, high = min(found, next.Seq), middle
		default:
			low = next.Seq + 1
		}
	}
	return found
}

// SeqAtTime is Log.SeqAtTime for the archive.
func (a *Archive) SeqAtTime(t int64) (seq uint64, inside bool) {
	seq = a.seqAfter(max(t, 1) - 1)
	return seq, a.Err() == nil && (t > a.Time || seq > a.Resume)
}
