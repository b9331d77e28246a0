package bootstrap

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/planted"
)

// verdict is who founds the cluster, as far as this server can tell.
type verdict struct {
	known    bool          // nothing is missing that could change it
	founders []meta.Server // sorted by id; nil if this server is none of them
	why      string        // what is waited for, for people
}

// notice is what this server tells of itself.
func (m *Machine) notice() *Notice {
	n := &Notice{Missing: slices.Clone(m.facts.Routes.Missing), Assumed: m.facts.Routes.Assumed, Unprepared: m.facts.Unprepared}
	for _, address := range m.facts.Routes.Shared {
		n.Missing = append(n.Missing, address+" (which leads to several servers)")
	}
	for _, id := range m.facts.Routes.Others {
		n.Others = append(n.Others, brief(m.about(id)))
	}
	if len(n.Others) > 0 || len(n.Missing) > 0 {
		return n
	}
	n.Hearsay = true
	for _, p := range m.facts.Peers {
		by := m.view(p.ID)
		if by == nil || by.Hearsay || !by.names(m.self.ID) {
			continue
		}
		for _, s := range by.Others {
			if s.ID != m.self.ID && !n.names(s.ID) {
				n.Others = append(n.Others, s)
			}
		}
		for _, address := range by.Missing {
			n.Missing = append(n.Missing, fmt.Sprintf("%s (in the routes of %q)", address, p.Name))
		}
	}
	return n
}

func (n *Notice) names(server uint64) bool {
	return slices.ContainsFunc(n.Others, func(s meta.Server) bool { return s.ID == server })
}

// brief is what others need to find a server.
func brief(s meta.Server) meta.Server { return meta.Server{ID: s.ID, Name: s.Name, Route: s.Route} }

// view is what a server tells of its routes, nil if that is not known.
func (m *Machine) view(server uint64) *Notice {
	if server == m.self.ID {
		return m.own
	}
	if p := m.peer(server); p == nil || !p.Up {
		return nil
	}
	return m.notices[server]
}

// reach follows routes from a server on, and lists whom that leads to, itself first.
func (m *Machine) reach(from uint64) []meta.Server {
	all := []meta.Server{m.about(from)}
	for i := 0; i < len(all); i++ {
		v := m.view(all[i].ID)
		if v == nil {
			continue
		}
		for _, s := range v.Others {
			if !has(all, s.ID) {
				all = append(all, s)
			}
		}
	}
	return all
}

func has(all []meta.Server, id uint64) bool {
	return slices.ContainsFunc(all, func(s meta.Server) bool { return s.ID == id })
}

// judge finds out who founds the cluster.
func (m *Machine) judge() verdict {
	circle := m.reach(m.self.ID)
	if why := m.unknown(circle); why != "" {
		return verdict{why: why}
	}
	for _, s := range circle {
		if !has(m.reach(s.ID), m.self.ID) || planted.RoutesNeedSelf.On() && !m.facts.Routes.Self {
			return verdict{known: true, why: m.outsider(circle)}
		}
	}
	if why := m.disputed(circle); why != "" {
		return verdict{why: why}
	}
	if len(circle) == 1 {
		if why, ready := m.lonely(); !ready {
			return verdict{why: why}
		}
	}
	founders := make([]meta.Server, 0, len(circle))
	for _, s := range circle {
		founders = append(founders, m.about(s.ID))
	}
	slices.SortFunc(founders, func(a, b meta.Server) int {
		if a.ID < b.ID {
			return -1
		}
		return 1
	})
	for i := range founders {
		founders[i].Member, founders[i].Joined, founders[i].Removed = uint64(i+1), 0, false
	}
	return verdict{known: true, founders: founders}
}

// unknown says what is missing to tell who the founders are, "" if nothing is.
func (m *Machine) unknown(circle []meta.Server) string {
	if shared := m.facts.Routes.Shared; len(shared) > 0 {
		return fmt.Sprintf("the same address in cluster.routes leads to several servers (%s), so the initial members are ambiguous: list each server under its own address", strings.Join(shared, ", "))
	}
	if missing := m.own.Missing; len(missing) > 0 {
		return fmt.Sprintf("bootstrap requires all servers in cluster.routes; no answer yet from %s: start them, correct their addresses, or remove those that do not exist", strings.Join(missing, ", "))
	}
	for _, s := range circle {
		v := m.view(s.ID)
		switch {
		case v == nil && m.peer(s.ID) != nil && m.peer(s.ID).Up:
			return fmt.Sprintf("waiting for server %q to report its routes. If this persists, it cannot reach this server at %s: set cluster.advertise to an address that all servers can reach, or add this server to that server's cluster.routes",
				s.Name, m.self.Route)
		case v == nil:
			return fmt.Sprintf("server %q is listed in other servers' cluster.routes but is unreachable at %s: add it to this server's cluster.routes, or set its cluster.advertise to an address that all servers can reach", s.Name, s.Route)
		case len(v.Missing) > 0:
			return fmt.Sprintf("server %q has no answer yet from %s, listed in its cluster.routes: start them, correct their addresses, or remove those that do not exist", s.Name, strings.Join(v.Missing, ", "))
		}
	}
	return ""
}

// outsider is what a server waits for that others do not name.
func (m *Machine) outsider(circle []meta.Server) string {
	var names []string
	for _, s := range circle {
		if s.ID == m.self.ID {
			continue
		}
		names = append(names, fmt.Sprintf("%q", s.Name))
	}
	slices.Sort(names)
	return fmt.Sprintf("this server will join after %s bootstrap the cluster, because their cluster.routes do not list it", strings.Join(names, ", "))
}

// lonely reports whether a server whose routes lead to nobody else founds a cluster alone, and if it never does, why.
func (m *Machine) lonely() (why string, ready bool) {
	if silent := m.facts.Routes.Silent; len(silent) > 0 {
		return fmt.Sprintf("no answer yet from %s, which may be another server: start it, or replace the name in cluster.routes with one address for each server", strings.Join(silent, ", ")), false
	}
	seed := slices.ContainsFunc(m.facts.Peers, func(p Peer) bool {
		v := m.view(p.ID)
		return v != nil && !v.Hearsay && v.names(m.self.ID)
	})
	named := seed || m.facts.Routes.Self
	if i := slices.IndexFunc(m.facts.Peers, func(p Peer) bool { return !p.Up }); !named && i >= 0 {
		p := &m.facts.Peers[i]
		return fmt.Sprintf("cluster.routes is empty, and server %q has connected but is unreachable at %s: set its cluster.advertise to an address that all servers can reach, or add it to this server's cluster.routes", p.Name, p.Route), false
	}
	if !named {
		return "cluster.routes is empty, and no other server lists this one: list all servers in every server's cluster.routes. For a one-server cluster, list this server itself; for a standalone server, remove the cluster block", false
	}
	return "", m.routed >= loneSteps || seed && m.routed >= seedSteps
}
