package stream

import (
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/storage"
)

// auxUnissued holds the sequences that the last restore or promotion skipped: | after 8 | through 8 |, big endian. A
// predecessor of the stream may have issued them.
const auxUnissued = "unissued"

// TimeUnissued is the Time of a Restored without a subject whose skipped sequences are recorded; see Foreign. It needs
// meta.FormatRestore.
const TimeUnissued = -1

// skipUnissued advances the last sequence, and records that this stream never issued those in between. It needs
// meta.FormatRestore.
func (a *apply) skipUnissued(through uint64) error {
	after := a.tx.State().LastSeq
	a.tx.SetAux(auxUnissued, binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, after), through))
	return a.skipTo(through)
}

// Foreign reports whether a client can have learned a sequence only from another stream of the same name. r must
// contain every acknowledged write. The end of a skipped range is not foreign, because the stream reports it as its last
// sequence.
func Foreign(r storage.Reader, seq uint64) bool {
	if b, _ := r.Aux(auxUnissued); len(b) == 16 && binary.BigEndian.Uint64(b) < seq && seq < binary.BigEndian.Uint64(b[8:]) {
		return true
	}
	return seq > r.State().LastSeq
}
