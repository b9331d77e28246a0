package changelog

import (
	"fmt"
	"math"
	"slices"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/subject"
)

// Every read checks all erasures that the Window lists, so that list is bounded. Without a step (see Writer.Limit), a
// purge that finds it full completes in its own log entry, however long that takes. With a step, the purge waits:
//
//   - The erasure of one key is parked in a record of its own, which a read finds with one lookup. A mirror repeats a
//     purge key by key, so there can be any number of these.
//   - The erasure of a wildcard filter extends the list, up to wildcardErasuresMax.
//
// Each completed erasure moves a parked one to the list, so the list is never empty while any is parked.

// These decide replicated state, so changing them needs a new cluster format.
const (
	stepEraseMin        = 4 // replaces eraseMin; enough for a key with two retained revisions
	wildcardErasuresMax = 1024
)

// byteBudget bounds the size of the records that a log entry reads. A max of 0 is no bound.
type byteBudget struct{ used, max uint64 }

func (b byteBudget) spent() bool { return b.max > 0 && b.used >= b.max }

// Limit lowers the budget for erasing in this log entry to step keys and records, and lets further purges wait. A step of
// 0 keeps the rules from before format 15. Unless bytes is 0, erasing and trimming also stop once each has
// passed records of that size.
func (w *Writer) Limit(step int, bytes uint64) {
	if step > 0 {
		w.stepped, w.eraseBudget = true, min(w.eraseBudget, step)
		w.eraseBytes.max, w.trimBytes.max = bytes, bytes
	}
}

// eraseInSteps starts an erasure in a Linked archive that has a step.
func (w *Writer) eraseInSteps(e erasure) {
	w.eraseBudget += stepEraseMin
	switch {
	case subject.HasWildcard(e.filter):
		w.eraseWildcard(e)
	case w.isParked(&e): // A mirror has repeated a removal. The parked erasure has the position to continue at.
	case w.advance(&e):
	case len(w.erasures) < erasuresMax:
		w.erasures = append(w.erasures, e)
	default:
		w.tx.SetAux(e.parkedKey(), e.encode(nil))
		w.parked++
	}
}

// eraseWildcard keeps at most two erasures for a filter: one in progress, and one for all purges since.
func (w *Writer) eraseWildcard(e erasure) {
	waiting := slices.IndexFunc(w.erasures, func(o erasure) bool { return o.filter == e.filter && o.key == "" })
	if waiting >= 0 {
		w.erasures[waiting].upTo = max(w.erasures[waiting].upTo, e.upTo)
		return
	}
	if len(w.erasures) >= wildcardErasuresMax {
		w.eraseBudget, w.eraseBytes.max = math.MaxInt/2, 0
	} else if slices.ContainsFunc(w.erasures, func(o erasure) bool { return o.filter == e.filter }) {
		w.erasures = append(w.erasures, e)
		return
	}
	if !w.advance(&e) {
		w.erasures = append(w.erasures, e)
	}
}

func parkedPrefix(subj string) string { return auxParked + escape(subj) + "\x00" }

func (e *erasure) parkedKey() string { return numbered(parkedPrefix(e.filter), ^e.upTo) }

func (w *Writer) isParked(e *erasure) (ok bool) {
	if w.parked > 0 {
		_, ok = w.tx.Aux(e.parkedKey())
	}
	return ok
}

// parkedCovers reports whether a parked erasure covers a record.
func (a *Archive) parkedCovers(rec *Record) bool {
	return rec.Seq <= a.indexed(parkedPrefix(rec.Subject), math.MaxUint64)
}

// unpark moves one parked erasure to the end of the list. It searches from the previous one, because the engine is slow
// to pass the records that were deleted before it.
func (w *Writer) unpark() {
	for _, from := range []string{w.unparked, ""} {
		var e erasure
		w.tx.AuxFrom(auxParked, parkedPrefix(from), func(_ string, value []byte) bool {
			d := fields.Reader{B: value}
			if found := decodeErasure(&d); !d.Bad {
				e = found
			}
			return false
		})
		if e.filter != "" {
			w.tx.DeleteAux(e.parkedKey())
			w.erasures, w.parked, w.unparked = append(w.erasures, e), w.parked-1, e.filter
			if w.parked == 0 {
				w.unparked = "" // As on a replica that has loaded the window.
			}
			return
		}
	}
	w.fail(fmt.Errorf("%w: %d parked purges", errArchive, w.parked))
}
