package membership

import (
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/bootstrap"
	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// routes returns where the configured routes lead. Others has only the servers for which counts is true.
func (f *Joiner) routes(counts func(server uint64) bool) (all bootstrap.Routes) {
	for _, name := range f.peers.Seeds() {
		all.Add(f.host.ServerID(), f.route(name), counts)
	}
	return all
}

func (f *Joiner) route(name string) bootstrap.Route {
	addresses, resolved := f.peers.Transport.Addresses(name)
	r := bootstrap.Route{Name: name, Unresolved: !resolved}
	for _, a := range addresses {
		r.Addresses = append(r.Addresses, f.address(a))
	}
	return r
}

func (f *Joiner) address(a peer.Address) bootstrap.Address {
	seen := bootstrap.Address{IP: a.IP, Local: a.Local, Refusal: a.Refusal, Shared: len(a.Servers) > 1, Met: len(a.Servers) > 0 || a.Refusal != ""}
	if i := slices.IndexFunc(a.Servers, f.peers.IsUp); i >= 0 {
		seen.Server = a.Servers[i]
	}
	return seen
}
