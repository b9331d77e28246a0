package meta

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// QuorumGone reports whether so many replicas of a stream on disk were removed with their servers that the rest can
// never form a quorum. It excludes in-memory streams, which are reset instead; see Outlook.
//
// It counts the replicas from before any pending membership change (the stream's plan). The group may have completed
// that change without reporting it yet, which only its members can know.
func (m *Machine) QuorumGone(s *Stream, up func(server uint64) bool) bool {
	if s.GivenUp {
		return true
	}
	return s.Config.Storage != api.MemoryStorage && !majority(ids(s.Replicas), ids(m.Survivors(s, up))) &&
		slices.ContainsFunc(s.Replicas, func(r Replica) bool { return m.Departed(r.Server, up) })
}

// Survivors returns the replicas of a stream that may still hold its data, without those that a plan is adding.
func (m *Machine) Survivors(s *Stream, up func(server uint64) bool) []Replica {
	return without(s.Replicas, func(r Replica) bool { return slices.Contains(s.Lost, r.ID) || m.Departed(r.Server, up) })
}
