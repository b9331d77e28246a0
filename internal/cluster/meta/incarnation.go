package meta

import "github.com/cleatkv/cleat/internal/storage"

// Stream ids come from a counter, which issues the same id twice if the meta group is restored from a disk snapshot.
// Since FormatIncarnations, the id of a stream's Raft group therefore also has a random part. The id names the stream's
// log and engine and is part of every message about the stream, so the data of two streams cannot be confused.
//
//	| issued id 32 | random 32 |
//
// The issued part keeps ids increasing, which lets a stream with sources distinguish a recreated origin from the
// deleted one.
const randomBits = 32

// Incarnation is the stream's random id, or 0 if the stream was created before FormatIncarnations.
func (s *Stream) Incarnation() uint64 {
	if s.Group>>randomBits == 0 {
		return 0
	}
	return s.Group
}

// IssuedAt returns the value of the id counter when the stream was created. It distinguishes a deleted stream from one
// whose creation is not applied yet: a missing stream was deleted if Machine.Issued has reached this value.
func (s *Stream) IssuedAt() uint64 {
	if s.Incarnation() == 0 {
		return s.Group
	}
	return s.Group >> randomBits
}

// newGroup returns the id of a new group, with the low bits of seed as its random part. With seed 0 it has none.
func (m *Machine) newGroup(tx storage.Tx, seed uint64) uint64 {
	issued := m.issue(tx)
	if seed == 0 {
		return issued
	}
	return issued<<randomBits | uint64(uint32(seed))
}
