package meta

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// QuorumGone reports whether a stream on disk has permanently lost its quorum because servers were removed. It is false
// for in-memory streams, which are reset instead; see Outlook.
//
// It ignores a pending membership change. The Raft group may already have completed that change and so have a quorum,
// but only its members can know that.
func (m *Machine) QuorumGone(s *Stream, up func(server uint64) bool) bool {
	if s.GivenUp {
		return true
	}
	return s.Config.Storage != api.MemoryStorage &&
		slices.ContainsFunc(s.Replicas, func(r Replica) bool { return m.Departed(r.Server, up) }) &&
		!majority(ids(s.Replicas), ids(m.Survivors(s, up)))
}

// Survivors returns the replicas of a stream that may still hold its data. It omits replicas that a pending membership
// change is adding.
func (m *Machine) Survivors(s *Stream, up func(server uint64) bool) []Replica {
	return without(s.Replicas, func(r Replica) bool { return slices.Contains(s.Lost, r.ID) || m.Departed(r.Server, up) })
}
