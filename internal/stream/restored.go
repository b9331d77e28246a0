package stream

import (
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/api"
)

// A stream that is being restored has no subjects, and is marked in its metadata. Its messages arrive in commands of their
// own, with their original sequences and times. Its final configuration removes the mark.

// Restored is a message of a backup. Without a subject, it skips the sequences in (Prev, Seq].
type Restored struct {
	Prev    uint64 // what the stream's last sequence has to be
	Seq     uint64
	Time    int64
	Subject string
	Header  []byte
	Data    []byte
}

// restored stores a message if everything before it is there.
func (a *apply) restored(m *mirroredParts, r *Result) error {
	last := a.tx.State().LastSeq
	switch {
	case a.set == nil:
		r.Err = api.ErrUnavailable
	case !a.set.Config.Restoring():
		r.Err = api.ErrBadRequest
	case m.prev != last || m.seq <= last:
		r.Err = api.ErrWrongLastSequence.With(last)
	}
	if r.Err != nil {
		return nil
	}
	if len(m.subject) == 0 && m.time == TimeUnissued {
		return a.skipUnissued(m.seq)
	}
	if len(m.subject) == 0 {
		return a.skipTo(m.seq)
	}
	p := &publish{publishParts: m.publishParts, seq: m.seq, time: m.time}
	a.prepare(p)
	a.adopt(p)
	if m.timed {
		p.ttl = exactTTL(m.expires)
	}
	if m.rolledUp {
		p.rollup = rollupNone
	}
	p.prior, _ = a.tx.Subject(p.name)
	if err := a.checkRoom(p, r); err != nil || r.Err != nil {
		return err
	}
	if m.seq > last+1 {
		if err := a.skipTo(m.seq - 1); err != nil {
			return err
		}
	}
	if err := a.store(p, r); err != nil {
		return err
	}
	// The lease of a sourced key is renewed and ended in its origin.
	if e := a.leaseTable().byKey[p.name]; e != nil && m.timed && len(p.parsed.StreamSource) > 0 {
		a.releaseKey(p.name, e)
	}
	return nil
}

// AppendRestored appends the command to b. It is encoded as Mirrored, of origin 0. The caller may
// reuse b once the command is proposed.
func AppendRestored(b []byte, m *Restored) []byte {
	return m.appendBody(append(b, byte(KindRestored)))
}

func (m *Restored) appendBody(b []byte) []byte {
	b = append(b, 0)
	b = binary.AppendUvarint(b, m.Prev)
	b = binary.AppendUvarint(b, m.Seq)
	b = binary.AppendVarint(b, m.Time)
	if m.Subject == "" {
		return b
	}
	return appendMessage(b, m.Subject, m.Header, m.Data)
}

// AppendRestoredExact is AppendRestored for a message with that storage.Message.Expires. Its rollup header has an effect only
// with rollsUp.
func AppendRestoredExact(b []byte, m *Restored, expires int64, rollsUp bool) []byte {
	var flag byte
	if rollsUp {
		flag = 1
	}
	return m.appendBody(binary.AppendVarint(append(b, byte(KindRestoredExact), flag), expires))
}

func decodeRestoredExact(b []byte) (*mirroredParts, error) {
	if len(b) == 0 {
		return nil, errCommand
	}
	m, err := decodeMirroredTimed(b[1:])
	if err == nil {
		m.rolledUp = b[0] == 0
	}
	return m, err
}

func restoredMessage(body []byte) ([]*mirroredParts, error) {
	m, err := decodeRestoredExact(body)
	return []*mirroredParts{m}, err
}
