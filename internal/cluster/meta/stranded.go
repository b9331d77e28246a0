package meta

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// Refound is the command that resets an in-memory stream to empty, because its Raft group can never regain a quorum;
// see Outlook. It is refused if the stream's membership has changed in the meantime, which shows as a different Epoch.
type Refound struct {
	Account string `json:"account"`
	Name    string `json:"name"`
	Group   uint64 `json:"group"`
	Epoch   uint64 `json:"epoch"`
}

// memoryLost records that a replica of an in-memory stream is lost. It does so even if the replica is being removed
// from the group, because that replica may still be a voter.
func (m *Machine) memoryLost(tx storage.Tx, c *ReplicaLost) *Result {
	old := m.mu.streams[Key{c.Account, c.Name}]
	if old == nil || old.Group != c.Group {
		return &Result{Err: api.ErrStreamNotFound}
	}
	if old.gone(c.Replica) {
		return &Result{Stream: old} // Already reported.
	}
	s, members := *old, old.Members()
	m.planSuccessor(tx, &s, members[slices.Index(ids(members), c.Replica)])
	if !s.gone(c.Replica) { // A replica that was being added has already left the plan.
		s.Lost = append(slices.Clone(old.Lost), c.Replica)
	}
	m.put(tx, &s)
	return &Result{Stream: &s}
}

// refoundStranded resets an in-memory stream that has lost its quorum. The new group omits removed servers, because it
// might have no quorum with them. The missing replicas are added later by the usual replica replacement.
func (m *Machine) refoundStranded(tx storage.Tx, c *Refound) *Result {
	old := m.mu.streams[Key{c.Account, c.Name}]
	if old == nil || old.Group != c.Group || old.Epoch != c.Epoch || old.Config.Storage != api.MemoryStorage {
		return &Result{Err: api.ErrStreamNotFound}
	}
	present := without(old.Members(), func(r Replica) bool {
		server := m.mu.servers[r.Server]
		return server != nil && server.Removed
	})
	if len(present) == 0 {
		return &Result{Err: api.ErrPeerRemap}
	}
	s := *old
	s.Replicas, s.Plan = without(present, old.leaving), nil
	if len(s.Replicas) == 0 {
		s.Replicas = present[:1]
	}
	m.refound(tx, &s)
	m.put(tx, &s)
	return &Result{Stream: &s}
}

// recordEarlier is called when a membership change (Plan) of an in-memory stream supersedes an unfinished one. It saves
// the voter sets of the superseded changes in the new plan, because the group may have reached any of them. It saves
// nothing while a server is below FormatRefound, because that server would drop the fields.
func (m *Machine) recordEarlier(old, s *Stream) {
	if old == nil || old.Plan == nil || s.Plan == nil || s.Config.Storage != api.MemoryStorage {
		return
	}
	p := *s.Plan
	p.Earlier, p.FirstAdded = s.earlier(old), old.Plan.firstAdded()
	for _, server := range m.mu.servers { // order: any one decides
		if !server.Removed && server.Format < FormatRefound {
			p.Earlier, p.FirstAdded = nil, 0
		}
	}
	s.Plan = &p
}

// Departed reports whether a server was removed and is not connected any more.
func (m *Machine) Departed(server uint64, up func(server uint64) bool) bool {
	s := m.Server(server)
	return s != nil && s.Removed && !up(server)
}

func without(all []Replica, drop func(Replica) bool) []Replica {
	return slices.DeleteFunc(slices.Clone(all), drop)
}
