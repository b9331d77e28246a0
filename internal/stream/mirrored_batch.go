package stream

import (
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// AppendMirroredMember appends a message to b, a command that atomically stores messages copied from a mirror's origin.
// If b is empty, it starts a new command. The messages are encoded as follows:
//
//	| length 4, big endian | as Mirrored, with its kind | ... for each message
func AppendMirroredMember(b []byte, m *Mirrored) []byte {
	if len(b) == 0 {
		b = append(b, byte(KindMirroredBatch))
	}
	at := len(b)
	b = AppendMirrored(append(b, 0, 0, 0, 0), m)
	binary.BigEndian.PutUint32(b[at:], uint32(len(b)-at-4))
	return b
}

func decodeMirroredBatch(b []byte) (all []*mirroredParts, err error) {
	for len(b) > 4 {
		n := uint64(binary.BigEndian.Uint32(b))
		if b = b[4:]; n == 0 || n > uint64(len(b)) {
			return nil, errCommand
		}
		decode := decodeMirrored
		if Kind(b[0]) == KindMirroredTimed {
			decode = decodeMirroredTimed
		}
		m, err := decode(b[1:n])
		if err != nil {
			return nil, err
		}
		if m.seq <= m.prev || len(all) > 0 && (m.prev != all[len(all)-1].seq || m.origin != all[0].origin) {
			return nil, errCommand
		}
		all, b = append(all, m), b[n:]
	}
	if len(all) == 0 || len(b) > 0 {
		return nil, errCommand
	}
	return all, nil
}

// applyMirroredBatch stores all messages of a batch that a mirror copies from its origin, or none. The messages have
// consecutive sequences, so only the stream's limits could refuse one after the first. Those limits are checked in
// advance.
func (a *apply) applyMirroredBatch(body []byte, r *Result) error {
	all, err := decodeMirroredBatch(body)
	if err != nil {
		return err
	}
	if a.set != nil && all[0].prev == a.tx.State().LastSeq {
		if r.Err, err = a.checkMirroredRoom(all); err != nil || r.Err != nil {
			return err
		}
	}
	for _, m := range all {
		if err := a.mirrored(m, r); err != nil || r.Err != nil {
			return err
		}
	}
	return nil
}

// checkMirroredRoom checks that a whole mirrored batch fits within the stream's limits, and returns the error that
// checkRoom would give. It counts the space of the revisions that the batch replaces as free. The check must not be too
// strict, because a mirror cannot skip a refused batch and would stop copying.
func (a *apply) checkMirroredRoom(all []*mirroredParts) (*api.Error, error) {
	c := &a.set.Config
	if c.Discard != api.DiscardNew || c.MaxMsgs <= 0 && c.MaxBytes <= 0 && !c.DiscardNewPerSubject {
		return nil, nil
	}
	st := a.tx.State()
	sizes := make(map[string][]uint64) // of each subject's messages, oldest first
	cleared := false                   // by a rollup of the whole stream
	var stored []*publish
	for _, m := range all {
		p := &publish{publishParts: m.publishParts}
		a.prepare(p)
		a.adopt(p)
		if len(m.subject) == 0 || a.isTooLarge(p) {
			continue
		}
		stored, m.fits = append(stored, p), a.allowance != nil
		if p.rollup == rollupAll {
			st.Msgs, st.Bytes, cleared = 0, 0, true
			clear(sizes)
		}
		history, known := sizes[p.name]
		if !known && !cleared && (c.MaxMsgsPerSubject > 0 || c.AllowRollup) {
			var err error
			if history, err = messageSizes(a.tx, p.name); err != nil {
				return nil, err
			}
		}
		evicted := 0
		switch full := c.MaxMsgsPerSubject > 0 && int64(len(history)) >= c.MaxMsgsPerSubject; {
		case p.rollup != rollupNone:
			evicted = len(history)
		case full && c.DiscardNewPerSubject:
			return api.ErrStoreFailed.With("maximum messages per subject exceeded"), nil
		case full:
			evicted = len(history) + 1 - int(c.MaxMsgsPerSubject)
		}
		if c.MaxMsgs > 0 && st.Msgs >= uint64(c.MaxMsgs) && evicted == 0 {
			return api.ErrStoreFailed.With("maximum messages exceeded"), nil
		}
		size := storage.RecordSize(len(p.name), len(p.header), len(p.data))
		st.Msgs, st.Bytes = st.Msgs+1-uint64(evicted), st.Bytes+size
		for _, freed := range history[:evicted] {
			st.Bytes -= freed
		}
		if c.MaxBytes > 0 && !m.fits && st.Bytes > uint64(c.MaxBytes) {
			return api.ErrStoreFailed.With("maximum bytes exceeded"), nil
		}
		sizes[p.name] = append(history[evicted:], size)
	}
	if a.allowance != nil && c.Mirror != nil {
		return a.checkCopiedBytes(c.Mirror.Key(), all[0].seq, stored...)
	}
	return nil, nil
}

// messageSizes returns the sizes of a subject's messages, oldest first.
func messageSizes(r storage.Reader, subj string) (sizes []uint64, err error) {
	r.SubjectSeqs(subj, 0, func(seq uint64) bool {
		var m storage.Message
		m, err = r.Load(seq)
		sizes = append(sizes, m.Size())
		return err == nil
	})
	return sizes, err
}
