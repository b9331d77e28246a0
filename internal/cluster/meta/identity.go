package meta

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// The rules in this file apply once every member is recorded with FormatIdentity. Until then, commands must keep the
// verdicts that released builds give them.
//
// A server is known by its id. Its name is a seat that one member holds at a time:
//
//	member --an empty server takes its name--> replaced --returns, successor gone--> member (the successor is replaced)
//	                                              |
//	                                              +------returns, successor running--> removed (hands over its replicas)

// Floor returns the cluster's format if that is at least FormatIdentity, and 0 otherwise. It never decreases, because
// no member is recorded or admitted with a format below it.
func (m *Machine) Floor() int { return m.servers.Load().floor }

// Recorded returns the lowest format that is recorded for any member, or 0 if no member is known.
func (m *Machine) Recorded() int { return m.servers.Load().byID.recorded() }

func (t serverTable) recorded() int {
	lowest := -1
	for _, s := range t { // order: the minimum
		if !s.Removed && (lowest < 0 || s.Format < lowest) {
			lowest = s.Format
		}
	}
	return max(lowest, 0)
}

func (t serverTable) floor() int {
	if format := t.recorded(); format >= FormatIdentity {
		return format
	}
	return 0
}

// Named returns the members with a name, in any order. There can be several only if a released build recorded them.
func (m *Machine) Named(name string) []*Server { return m.servers.Load().byID.named(name) }

func (t serverTable) named(name string) (all []*Server) {
	for _, s := range t { // order: callers count them, or treat them alike
		if !s.Removed && s.Name == name {
			all = append(all, s)
		}
	}
	return all
}

// vacate frees a name for another server. If a member has the name, vacate removes it and marks it as replaced, subject
// to the same guard as an operator's removal.
func (m *Machine) vacate(tx storage.Tx, name string, g *RemovalGuard) *api.Error {
	holders := m.mu.servers.named(name)
	if len(holders) == 0 {
		return nil
	}
	if len(holders) > 1 || g != nil && slices.Contains(g.Live, holders[0].ID) {
		return api.ErrUnavailable
	}
	return m.retire(tx, holders[0].ID, g, true).Err
}

// Return is the command that readmits a replaced server that has connected again, or makes its removal permanent. It
// requires FormatIdentity.
type Return struct {
	ID uint64 `json:"id"`
	// Prior is the member that currently has Name, or 0. If that has changed when the command is applied, it has no
	// effect.
	Prior uint64 `json:"prior,omitempty"`
	Name  string `json:"name"` // the name that the returning server is configured with
	// Guard, if set, readmits the server and removes Prior. Otherwise the server stays removed permanently.
	Guard *RemovalGuard `json:"guard,omitempty"`
}

func (m *Machine) settleReturn(tx storage.Tx, c *Return) *Result {
	old, holders := m.mu.servers[c.ID], m.mu.servers.named(c.Name)
	isPrior := func(s *Server) bool { return s.ID == c.Prior }
	if old == nil || !old.Replaced || len(holders) > 0 && !slices.ContainsFunc(holders, isPrior) {
		return &Result{Err: api.ErrUnavailable}
	}
	s := *old
	s.Replaced = false
	if c.Guard != nil {
		// The server keeps its member id, which is safe because its disk still has its votes.
		s.Removed, s.Name, s.Joined, s.Format = false, c.Name, m.time(), max(s.Format, m.mu.servers.floor())
		if err := m.vacate(tx, c.Name, c.Guard); err != nil {
			return &Result{Err: err}
		}
	}
	m.mu.servers.put(tx, &s)
	return &Result{Server: &s}
}

// abandon is called when a stream is deleted. If the stream had no quorum without its removed servers, they may hold
// the only copy of acknowledged writes. abandon records that they must keep their replicas; see Server.Abandoned.
func (t serverTable) abandon(tx storage.Tx, s *Stream) {
	removed := func(r Replica) bool { return t[r.Server] != nil && t[r.Server].Removed }
	if t.floor() == 0 || s.Config.Storage == api.MemoryStorage || majority(ids(s.Replicas), ids(without(s.Replicas, removed))) {
		return
	}
	for _, r := range s.Members() {
		if removed(r) {
			server := *t[r.Server]
			server.Abandoned = append(slices.Clip(server.Abandoned), s.Group)
			t.put(tx, &server)
		}
	}
}
