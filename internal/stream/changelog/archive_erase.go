package changelog

import (
	"encoding/binary"
	"math"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/subject"
)

// Limits on the keys and records that the purge of retained values visits, so that a large purge does not block the
// shard.
const (
	eraseMax     = 4096 // per log entry
	eraseMin     = 64   // granted to each new purge, so that small ones complete immediately
	erasuresMax  = 64   // unfinished ones; every read checks them all, so a further purge completes in its own entry
	erasePageMax = 256  // keys listed at a time
)

// ErasureObserver is notified when a purge erases the retained values of a key up to a revision.
type ErasureObserver interface {
	Erased(subject string, seq uint64)
}

// erasure is an unfinished purge of retained values. Later log entries continue it, and readers treat all of its
// records as erased meanwhile.
type erasure struct {
	filter string
	upTo   uint64

	key  string // earlier keys are done
	next uint64 // the records of key above this revision are done
}

func (e *erasure) covers(rec *Record) bool {
	return rec.Seq <= e.upTo && subject.Match(e.filter, rec.Subject)
}

func (e *erasure) encode(b []byte) []byte {
	b = fields.AppendBytes(fields.AppendBytes(b, e.filter), e.key)
	return binary.AppendUvarint(binary.AppendUvarint(b, e.upTo), e.next)
}

func decodeErasure(d *fields.Reader) erasure {
	return erasure{filter: string(d.Bytes()), key: string(d.Bytes()), upTo: d.Uvarint(), next: d.Uvarint()}
}

// Erase erases the retained values with revisions up to upTo for the keys that match the filter. The caller must
// already have removed those messages from the engine.
func (w *Writer) Erase(filter string, upTo uint64) {
	if w.eraseBudget += eraseMin; !w.Linked || len(w.erasures) == erasuresMax {
		w.eraseBudget = math.MaxInt / 2
	}
	if e := (erasure{filter: filter, upTo: min(upTo, w.tx.State().LastSeq)}); !w.advance(&e) {
		w.erasures = append(w.erasures, e)
	}
}

// continueErasures spends the rest of the log entry's budget on the oldest unfinished purges.
func (w *Writer) continueErasures() {
	for len(w.erasures) > 0 && w.advance(&w.erasures[0]) {
		w.erasures = w.erasures[1:]
	}
}

// advance continues an erasure within the budget, and reports whether it is complete.
func (w *Writer) advance(e *erasure) bool {
	var keys []string
	for listed := false; w.eraseBudget > 0; w.eraseBudget-- {
		if e.next > 0 {
			if w.eraseKey(e); e.next > 0 {
				return false
			}
		}
		if len(keys) == 0 && !listed {
			keys = w.Keys(e.filter, e.key, erasePageMax)
			listed = len(keys) < erasePageMax
		}
		if len(keys) == 0 {
			return true
		}
		e.key, e.next, keys = keys[0], e.upTo, keys[1:]
	}
	return false
}

// eraseKey erases records of the current key within the budget. It sets e.next to 0 when none are left.
func (w *Writer) eraseKey(e *erasure) {
	from, observer := e.next, w.Observer
	e.next = 0
	w.history(e.key, from, func(rec *Record) bool {
		switch {
		case rec.Is(cleared):
			return false
		case w.eraseBudget == 0:
			e.next = rec.Seq
			return false
		}
		if observer != nil && !rec.Is(Erased|Marker) {
			observer.Erased(e.key, rec.Seq)
			observer = nil
		}
		w.eraseBudget--
		w.rewrite(rec, cleared, (*Record).erase)
		return true
	})
}

// erase drops a value. The record stays, so that readers can tell an erased value from an absent key.
func (rec *Record) erase() {
	if rec.Is(Marker) {
		rec.Flags &^= Erased
		rec.Data = nil
		return
	}
	rec.Flags |= Erased | Withdrawn
	rec.Header, rec.Data = nil, nil
}
