package stream

import (
	"encoding/binary"
	"math"

	"github.com/cleatkv/cleat/internal/storage"
)

// auxUnissued is the auxiliary record of the sequence range that the last restore or mirror promotion skipped: | after
// 8 | through 8 |, big endian. The original stream may have issued these sequences.
const auxUnissued = "unissued"

// TimeUnissued is the Time of a Restored command without a subject that makes the stream record the skipped sequences in
// auxUnissued; see Foreign.
const TimeUnissued = -1

// skipUnissued advances the last sequence, and records that this stream never issued those in between.
func (a *apply) skipUnissued(through uint64) error {
	after := a.tx.State().LastSeq
	a.tx.SetAux(auxUnissued, binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, after), through))
	return a.skipTo(through)
}

// Foreign reports whether this stream never issued seq, so that a client that presents it must have received it from an
// earlier stream of the same name. r must contain every acknowledged write. The end of a skipped range is not foreign,
// because the stream reports it as its last sequence.
func Foreign(r storage.Reader, seq uint64) bool {
	if b, _ := r.Aux(auxUnissued); len(b) == 16 && binary.BigEndian.Uint64(b) < seq && seq < binary.BigEndian.Uint64(b[8:]) {
		return true
	}
	return seq > r.State().LastSeq
}

// JumpAfter returns the last skipped revision of the latest jump that passes over at least size revisions from the given
// one on, or 0. A mirror has the jumps of its origin too. Any goroutine may call it, also inside View.
func (s *Stream) JumpAfter(from, size uint64) (end uint64) {
	if s.engine.State().LastSeq < from+size-1 {
		return 0
	}
	note := func(after, through uint64) {
		if first := max(after+1, from); through >= first && through-first+1 >= size {
			end = max(end, through)
		}
	}
	if b, _ := s.engine.Aux(auxUnissued); len(b) == 16 {
		note(binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:]))
	}
	h := s.lineage.Load().History
	if mirror := s.Config().Mirror; mirror != nil {
		f, _ := s.Followed(mirror.Key()) // A failed read stops the replica.
		h = f.History
	}
	if h == nil {
		return end
	}
	inherited := uint64(math.MaxUint64) // the last revision that the stream has from the ancestor
	for _, epoch := range h.Line() {
		note(epoch.Branch, min(epoch.Branch+epoch.Skipped, inherited))
		inherited = min(inherited, epoch.Branch)
	}
	return end
}
