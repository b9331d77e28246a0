package stream

import (
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/subject"
)

// The flags of a removal in a KindMirroredRemovals command.
const (
	removalSingle byte = 1 << iota
	removalPurged
)

// AppendMirroredRemovals appends the command that repeats removals of the origin in a mirror whose last sequence is prev.
// Applying it twice is harmless.
//
//	| prev uvarint | for each removal: flags 1 | seq uvarint | subject length uvarint | subject |
func AppendMirroredRemovals(b []byte, prev uint64, removals []api.KeyRemoval) []byte {
	b = binary.AppendUvarint(append(b, byte(KindMirroredRemovals)), prev)
	for _, k := range removals {
		var flags byte
		if k.Single {
			flags |= removalSingle
		}
		if k.Purged {
			flags |= removalPurged
		}
		b = fields.AppendBytes(binary.AppendUvarint(append(b, flags), k.Seq), k.Subject)
	}
	return b
}

func (a *apply) applyMirroredRemovals(body []byte, r *Result) error {
	d := fields.Reader{B: body}
	switch prev, last := d.Uvarint(), a.tx.State().LastSeq; {
	case d.Bad:
		return errCommand
	case a.set == nil || a.set.Config.Mirror == nil || a.set.Config.Sealed || a.set.Config.DenyPurge:
		r.Err = api.ErrBadRequest
		return nil
	case prev != last:
		r.Err = api.ErrWrongLastSequence.With(last)
		return nil
	}
	source := a.set.Config.Mirror.Key()
	for len(d.B) > 0 {
		flags, seq, subj := d.Byte(), d.Uvarint(), string(d.Bytes())
		if d.Bad {
			return errCommand
		}
		if !subject.ValidLiteral(subj) {
			continue
		}
		a.clearSkipped(source, subj, seq)
		if err := a.mirrorRemoval(subj, min(seq, a.tx.State().LastSeq+1), flags&removalSingle != 0, flags&removalPurged != 0); err != nil {
			return err
		}
	}
	return nil
}

// mirrorRemoval applies one api.KeyRemoval.
func (a *apply) mirrorRemoval(subj string, seq uint64, single, purged bool) error {
	why := reason{reported: true}
	switch newest := newestIn(a.tx, subj); {
	case purged:
		why.cause, a.purged = byPurge, true
		defer a.erasing(subj, seq, single)()
	case single:
	case newest.Seq == 0 || newest.Seq > seq && a.set.keepsOwnHistory():
		return nil // The mirror's own limits decide how much history a current key keeps.
	case header.IsMarker(newest.Header):
		why = compactionOf(newest.Seq)
		defer a.retainer.compacting()()
	case newest.Seq < seq:
		why.cause = byMissedMarker
	}
	if !single {
		return a.removeSubjectBelow(subj, seq+1, why)
	}
	if at, stored, ok := a.tx.NextSeq(nil, seq); ok && at == seq && stored == subj {
		return a.remove(seq, subj, why)
	}
	return nil
}

// keepsOwnHistory reports whether a mirror may be meant to keep more revisions than its origin. Otherwise it must drop the
// same ones, or it would lack the room that the origin has gained.
func (set *settings) keepsOwnHistory() bool {
	o := set.Lifetimes.Origin
	return o == nil || o.History != set.Config.MaxMsgsPerSubject || o.MaxAge != set.Config.MaxAge
}

// erasing makes the removals of a key erase its values, until end is called. Unless single is set, end also erases the
// retained values up to revision seq.
func (a *apply) erasing(subj string, seq uint64, single bool) (end func()) {
	t := a.retainer
	if t != nil {
		t.erasing = subj
	}
	a.s.observers.changes.erase(subj)
	return func() {
		if !single {
			a.s.observers.changes.eraseThrough(a.tx, subj, seq)
		}
		if t != nil {
			t.erasing = ""
			if !single {
				t.archive.Erase(subj, seq)
			}
		}
	}
}
