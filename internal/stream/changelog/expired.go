package changelog

import "math"

// A retention window keeps the values of a key that has expired without a marker. No delete follows them, so a client that
// resumes before them would keep the key forever. Selector.OmitExpired leaves them out, in the Log and in the Archive. A key
// that a limit has evicted, or whose value was deleted as a message, counts as expired too.

// OmitExpired deselects the values of the keys that have expired without a marker so far. Later expiries do not count, so
// the watcher's pending count stays exact.
func (s *Selector) OmitExpired(l *Log) { s.omitBefore, s.expiries = s.Since, l.expiries }

// omits reports whether a value is deselected. expiry is its entry.expiry.
func (s *Selector) omits(seq uint64, expiry uint32) bool {
	return seq < s.omitBefore && expiry != 0 && int32(expiry-s.expiries) <= 0 // The counter may wrap around.
}

// markExpired marks the values of a key from its newest entry back to its last marker.
func (l *Log) markExpired(newest *entry) {
	l.expiries = max(l.expiries+1, 1)
	for e := newest; e != nil && !e.marker && e.expiry.Load() == 0; _, e = l.entry(e.prev) {
		e.expiry.Store(l.expiries)
	}
}

// Select makes Count and Plan.Next follow the selector's OmitExpired.
func (a *Archive) Select(s *Selector) { a.omitBefore = s.omitBefore }

// expiredKeysMax bounds Archive.expired.
const expiredKeysMax = 1 << 14

// omits reports whether a watcher does not receive a record.
func (a *Archive) omits(rec *Record) bool {
	if rec.Is(Erased) {
		return true
	}
	if rec.Seq >= a.omitBefore || rec.Is(Marker) {
		return false
	}
	from, known := a.expired[rec.Subject]
	if !known {
		if a.expired == nil || len(a.expired) == expiredKeysMax {
			a.expired = make(map[string]uint64)
		}
		from = a.expiredFrom(rec.Subject)
		a.expired[rec.Subject] = from
	}
	return rec.Seq >= from
}

// expiredFrom returns the revision from which a key's retained values are omitted. None is, unless the key's newest
// revision is a value that expired before revision omitBefore was stored.
func (a *Archive) expiredFrom(subj string) uint64 {
	stored, _ := a.r.Subject(subj)
	// An expired record has no successor that links to it, so it is in the key index.
	if seq := a.indexed(keyPrefix(subj), math.MaxUint64); seq > stored.Last {
		if newest, ok := a.record(seq); ok && newest.Is(Expired|Withdrawn) && !newest.Is(Marker) && newest.After < a.omitBefore {
			return stored.Last + 1
		}
	}
	return math.MaxUint64
}
