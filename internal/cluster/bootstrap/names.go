package bootstrap

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// A route may be a host name with several addresses. They belong to one server or to several, and a silent address does
// not tell which. What the name requires depends on who answers at its addresses:
//
//	several servers  each address is a route of its own, and must answer
//	one server       one address is enough, but the other addresses may hide more servers, so
//	                   - this server does not bootstrap alone while one is silent
//	                   - initial members that take the same name for different servers do not bootstrap
//
// Servers whose only route is one complete name thus form one cluster. Either an initial member has heard from all
// addresses, or all take the name for the same server, which then names nobody else and would be alone.
//
// The exception is an address that is probably the second one of a server that has answered; see Route.spare.

// Route is what a server sees at one of its configured routes.
type Route struct {
	Name       string    // host:port, as configured
	Addresses  []Address // at least one
	Unresolved bool      // it is a host name whose addresses are unknown
}

// Address is one address of a route.
type Address struct {
	IP      netip.Addr // zero for the route as written, where the dialer chooses the address
	Server  uint64     // who answers there now; 0: nobody
	Shared  bool       // several servers answer there, as behind a load balancer
	Local   bool       // it belongs to this host
	Met     bool       // something has answered there, if only with a refusal
	Refusal string     // why the handshake fails
}

// Add records where a route of the server self leads. Others gains only the servers for which counts is true.
func (r *Routes) Add(self uint64, route Route, counts func(server uint64) bool) {
	servers := route.servers()
	silent := route.silent(self, servers)
	switch {
	case slices.ContainsFunc(route.Addresses, func(a Address) bool { return a.Shared }):
		r.Shared = append(r.Shared, route.Name)
		return
	case len(servers) != 1:
		r.Missing = append(r.Missing, silent...)
	case len(silent) > 0:
		r.Silent = append(r.Silent, silent...)
		if r.Assumed == nil {
			r.Assumed = make(map[string]uint64)
		}
		r.Assumed[route.Name] = servers[0]
	}
	for _, id := range servers {
		if id == self {
			r.Self = true
		} else if counts(id) && !slices.Contains(r.Others, id) {
			r.Others = append(r.Others, id)
		}
	}
}

// servers returns who answers at the route, each once.
func (r *Route) servers() (all []uint64) {
	for _, a := range r.Addresses {
		if a.Server != 0 && !slices.Contains(all, a.Server) {
			all = append(all, a.Server)
		}
	}
	return all
}

// silent describes the addresses that may lead to another server than those that answer.
func (r *Route) silent(self uint64, servers []uint64) (all []string) {
	for _, a := range r.Addresses {
		if a.Server != 0 || r.spare(a, self, servers) {
			continue
		}
		text := r.Name
		if a.IP.IsValid() {
			text += " at " + a.IP.String()
		}
		if a.Refusal != "" {
			text += " (" + a.Refusal + ")"
		}
		all = append(all, text)
	}
	if r.Unresolved && len(all) == 0 {
		all = append(all, r.Name+" (its addresses are unknown)")
	}
	return all
}

// spare reports whether a silent address can be ignored, as in "localhost" or a dual-stack name whose servers listen on
// one address each. A server is assumed to have at most one address of each kind.
//
// IPv6 yields to IPv4, but not the reverse. If the families do lead to different servers, only those with IPv4 can then
// bootstrap without the others. An IPv4 address is ignored only by a server that is alone and on the host that has it.
func (r *Route) spare(a Address, self uint64, servers []uint64) bool {
	if !a.IP.IsValid() || a.Met {
		return false
	}
	alike, viaIPv4 := 0, false
	for _, b := range r.Addresses {
		if b.IP.IsValid() && sameKind(a.IP, b.IP) {
			alike++
		}
		viaIPv4 = viaIPv4 || b.IP.Is4() && b.Server != 0
	}
	return alike <= len(servers) && (a.IP.Is6() && viaIPv4 || a.Local && slices.Equal(servers, []uint64{self}))
}

func sameKind(a, b netip.Addr) bool {
	return a.Is4() == b.Is4() && a.IsLoopback() == b.IsLoopback() && a.IsLinkLocalUnicast() == b.IsLinkLocalUnicast()
}

// disputed says which name the servers take for different single servers, or returns "". All their views are known.
func (m *Machine) disputed(circle []meta.Server) string {
	taken := make(map[string]uint64)
	for _, s := range circle {
		assumed := m.view(s.ID).Assumed
		for _, name := range slices.Sorted(maps.Keys(assumed)) {
			if other, ok := taken[name]; ok && other != assumed[name] {
				return fmt.Sprintf("%s in cluster.routes leads to several servers, so each of them must reach all its addresses, including its own%s",
					name, noAnswerFrom(m.facts.Routes.Silent))
			}
			taken[name] = assumed[name]
		}
	}
	return ""
}

func noAnswerFrom(addresses []string) string {
	if len(addresses) == 0 {
		return ""
	}
	return "; no answer yet from " + strings.Join(addresses, ", ")
}
