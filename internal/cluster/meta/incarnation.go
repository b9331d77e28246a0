package meta

import (
	"crypto/sha256"
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/storage"
)

// A counter issues the same id twice when the meta group is restored from a snapshot. So from FormatIncarnations on,
// the id of a stream's Raft group is random. That id names the stream's log and engine, and is part of every message
// about the stream, so the data of one incarnation cannot be taken for that of another.
//
// Random ids lie in [incarnationMin, 2*incarnationMin): above every issued id, and exact as JSON numbers.
const incarnationMin = 1 << 52

// Incarnation is the stream's random id, or 0 if the stream was created before FormatIncarnations.
func (s *Stream) Incarnation() uint64 {
	if s.Group < incarnationMin {
		return 0
	}
	return s.Group
}

// IssuedAt is an id that was issued no earlier than the stream's group was created. A machine whose Issued has reached
// it knows the group, unless the group has been deleted.
func (s *Stream) IssuedAt() uint64 {
	if s.Incarnation() == 0 || len(s.Replicas) == 0 {
		return s.Group
	}
	return s.Replicas[0].ID
}

// newGroup returns the id of a new group. seed is 0 for an issued id. Otherwise the id is derived from the seed, so a
// command that is delivered again after its stream was deleted creates another incarnation.
func (m *Machine) newGroup(tx storage.Tx, seed uint64) uint64 {
	issued := m.issue(tx)
	if seed == 0 {
		return issued
	}
	sum := sha256.Sum256(binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, seed), issued))
	return incarnationMin | binary.LittleEndian.Uint64(sum[:])%incarnationMin
}
