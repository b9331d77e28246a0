package meta

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
)

// RemoveServer removes a server from the cluster. Repeating it changes nothing.
type RemoveServer struct {
	ID uint64 `json:"id"`
	// Guard, if set, makes the removal conditional on a quorum check. The check runs when the command is applied, so
	// two concurrent removals cannot both pass if together they would break a quorum. It requires FormatMembership.
	Guard *RemovalGuard `json:"guard,omitempty"`
}

// RemovalGuard makes a server's removal conditional on a quorum check. It carries the inputs of that check that are not
// part of the replicated state.
type RemovalGuard struct {
	Live       []uint64 `json:"live"`                  // servers that the proposer can reach, including itself
	AcceptLoss bool     `json:"accept_loss,omitempty"` // streams may lose their quorum; the meta group never may
}

// CheckRemoval returns the error with which a RemoveServer command with guard g would be refused now, or nil.
func (m *Machine) CheckRemoval(server uint64, g *RemovalGuard) *api.Error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.servers.checkRemoval(m.mu.streams, server, g)
}

// retire removes a server if the guard allows it. Both an operator's removal and a replacement use it.
func (m *Machine) retire(tx storage.Tx, id uint64, g *RemovalGuard, replaced bool) *Result {
	if err := m.mu.servers.checkRemoval(m.mu.streams, id, g); err != nil {
		return &Result{Err: err}
	}
	gone := *m.mu.servers[id]
	gone.Removed, gone.Replaced = true, replaced
	m.mu.servers.put(tx, &gone)
	return &Result{Server: &gone}
}

// dependentsShown is the maximum number of streams listed in the error that refuses a server's removal.
const dependentsShown = 5

func (t serverTable) checkRemoval(streams map[Key]*Stream, server uint64, g *RemovalGuard) *api.Error {
	target := t[server]
	if target == nil {
		return api.ErrServerNotMember
	}
	if g == nil || target.Removed {
		return nil
	}
	live := func(id uint64) bool { return slices.Contains(g.Live, id) }
	others, online := 0, 0
	for _, s := range t { // order: counted
		if s != target && !s.Removed {
			others++
			if live(s.ID) {
				online++
			}
		}
	}
	refuse := func(format string, args ...any) *api.Error {
		err := *api.ErrPeerRemap
		err.Description += fmt.Sprintf(": server %s is still needed: ", target.Name) + fmt.Sprintf(format, args...)
		return &err
	}
	switch quorum := min(others, VotersMax)/2 + 1; {
	case others == 0:
		return refuse("it is the last server of the cluster")
	case live(server) && online < quorum:
		return refuse("the meta group would have %d of %d servers online, but the quorum is %d; start or remove the offline servers first", online, others, quorum)
	case g.AcceptLoss:
		return nil
	}
	var names []string
	dependents := t.dependents(streams, server, live)
	for _, s := range dependents[:min(len(dependents), dependentsShown)] {
		names = append(names, s.Account+" > "+s.Config.Name)
	}
	if more := len(dependents) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	if len(names) == 0 {
		return nil
	}
	return refuse("these streams have no quorum without it: %s. Wait until their replicas are rebuilt, move them, or force the removal: cleat cluster remove %s --accept-data-loss",
		strings.Join(names, ", "), target.Name)
}

// Dependents returns the streams that have a replica on the server and no quorum without it, sorted. Replicas count
// toward a quorum if they are intact and their server is live and not removed.
func (m *Machine) Dependents(server uint64, live func(server uint64) bool) []*Stream {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.servers.dependents(m.mu.streams, server, live)
}

func (t serverTable) dependents(streams map[Key]*Stream, server uint64, live func(server uint64) bool) (all []*Stream) {
	remains := func(id uint64) bool {
		s := t[id]
		return id != server && s != nil && (!s.Removed && live(id) || s.Removed && planted.RemovedCounts.On())
	}
	for _, s := range streams { // order: sorted below
		if !s.GivenUp && s.dependsOn(server, remains) {
			all = append(all, s)
		}
	}
	slices.SortFunc(all, func(a, b *Stream) int {
		return Key{a.Account, a.Config.Name}.compare(Key{b.Account, b.Config.Name})
	})
	return all
}

// dependsOn reports whether the stream needs server for a quorum. It checks every membership that the group may have,
// because only the group's leader knows how far a membership change has progressed.
func (s *Stream) dependsOn(server uint64, remains func(server uint64) bool) bool {
	var here, others []uint64
	for _, r := range s.Members() {
		switch {
		case slices.Contains(s.Lost, r.ID):
		case r.Server == server:
			here = append(here, r.ID)
		case remains(r.Server):
			others = append(others, r.ID)
		}
	}
	before, after := ids(s.Replicas), s.Target()
	switch inBefore, inAfter := common(before, here) > 0, common(after, here) > 0; {
	case len(here) == 0:
		return false
	case inBefore || inAfter:
		return inBefore && !majority(before, others) || inAfter && !majority(after, others)
	}
	// The server's replica is in neither the old nor the new voter set, so it was added by a membership change that has
	// since been canceled or replaced. It may still be a voter in a configuration that the meta group no longer
	// records. Assume that it is needed if the group has fewer than three replicas or another member is unavailable.
	return len(before) < 3 || len(others)+len(here) < len(s.Members())
}

// checkNotRemoved refuses to place a stream on these servers if its quorum would depend on a removed server. That
// happens when the placement races with a server removal, and the client may retry. Log entries from before
// FormatMembership replay without the check.
func (t serverTable) checkNotRemoved(servers []uint64) *api.Error {
	removed := 0
	for _, s := range t { // order: counted
		switch {
		case !s.Removed && s.Format < FormatMembership:
			return nil
		case s.Removed && slices.Contains(servers, s.ID):
			removed++
		}
	}
	if removed > 0 && 2*removed >= len(servers) {
		return api.ErrUnavailable
	}
	return nil
}

// targetServers lists the servers of Target.
func (s *Stream) targetServers() (servers []uint64) {
	for _, r := range without(s.Members(), s.leaving) {
		servers = append(servers, r.Server)
	}
	return servers
}

// ServerOf returns the server of a member, or 0.
func (s *Stream) ServerOf(member uint64) uint64 {
	for _, r := range s.Members() {
		if r.ID == member {
			return r.Server
		}
	}
	return 0
}
