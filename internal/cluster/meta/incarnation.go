package meta

import "github.com/cleatkv/cleat/internal/storage"

// Stream ids come from a counter, which can issue the same id twice if the meta group is restored from a disk snapshot.
// From format 7 on, the id of a stream's Raft group therefore also has a random part. The id names the
// stream's log and storage and is part of every message about the stream, so the data of two streams cannot be
// confused.
//
//	| counter, 32 bits | random, 32 bits |
//
// The part from the counter keeps ids increasing. A stream that copies from another stream relies on that to notice
// that the other stream was deleted and recreated.
const randomBits = 32

// Incarnation returns the stream's group id if the id has a random part. It returns 0 for a stream that was created
// before format 7.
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

// newGroup issues the id of a new Raft group. The low bits of seed become the id's random part; if seed is 0, the id
// has no random part.
func (m *Machine) newGroup(tx storage.Tx, seed uint64) uint64 {
	issued := m.issue(tx)
	if seed == 0 {
		return issued
	}
	return issued<<randomBits | uint64(uint32(seed))
}
