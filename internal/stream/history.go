package stream

import (
	"encoding/binary"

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
