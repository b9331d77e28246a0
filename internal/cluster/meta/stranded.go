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

// Stranded returns the commands that reset an in-memory stream if a majority of its replicas is permanently gone. It is
// used instead of Outlook and Refound while some server is below FormatRefound.
//
// s must be current. lost is a replica that the caller knows to be lost, or 0. up reports whether a server is
// connected. A removed server's replicas count as gone only once it disconnects, because until then their data can
// still be moved.
//
// Stranded ignores the replicas that a pending membership change adds, although they may already be voters and complete
// a quorum. Only the Raft group knows that, so the caller must first make sure that the group has no leader.
//
// A stream is reset once a majority of its replicas is reported lost, but the usual ReplicaLost reports may never reach
// that majority: no server reports a replica on a removed server, and a replica that is being moved away is not
// counted. The returned commands therefore report the remaining replicas as lost too. All releases apply them alike.
func (m *Machine) Stranded(s *Stream, lost uint64, up func(server uint64) bool) (reports []*ReplicaLost) {
	if s.Config.Storage != api.MemoryStorage {
		return nil
	}
	removed := func(r Replica) bool {
		server := m.Server(r.Server)
		return server != nil && server.Removed
	}
	dead := func(r Replica) bool {
		return r.ID == lost || slices.Contains(s.Lost, r.ID) || m.Departed(r.Server, up)
	}
	if 2*len(without(s.Replicas, dead)) >= len(s.Replicas) {
		return nil
	}
	if next := without(s.Members(), s.leaving); 2*len(without(next, removed)) <= len(next) {
		return nil // The new group would have no quorum either.
	}
	for _, r := range without(s.Replicas, s.leaving) {
		reports = append(reports, &ReplicaLost{Account: s.Account, Name: s.Config.Name, Group: s.Group, Replica: r.ID})
	}
	if len(s.Lost)+len(reports) <= len(s.Replicas)/2 {
		return nil // These commands would not reset it.
	}
	return reports
}

// Departed reports whether a server was removed and is not connected any more.
func (m *Machine) Departed(server uint64, up func(server uint64) bool) bool {
	s := m.Server(server)
	return s != nil && s.Removed && !up(server)
}

func without(all []Replica, drop func(Replica) bool) []Replica {
	return slices.DeleteFunc(slices.Clone(all), drop)
}
