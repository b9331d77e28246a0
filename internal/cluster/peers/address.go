package peers

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// ownHost is the address of this server that others have reached it at, or that it has called them from: what it tells others when it
// listens on all interfaces and the configuration does not say where it is.
type ownHost struct {
	mu   sync.Mutex
	addr netip.Addr
}

// learn notes an address. Another machine can use any but those of loopback, so the first such one stays.
func (o *ownHost) learn(near netip.Addr) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if near.IsValid() && !near.IsUnspecified() && (!o.addr.IsValid() || o.addr.IsLoopback() && !near.IsLoopback()) {
		o.addr = near
	}
}

func (o *ownHost) get() netip.Addr {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.addr
}

// advertised is where others reach this server.
func (p *Peers) advertised() string {
	listen := p.host.Options.Route.Listen
	if p.Transport != nil {
		listen = p.Transport.Addr().String()
	}
	if a := p.host.Options.Route.Advertise; a != "" {
		return withPort(a, listen)
	}
	return located(listen, p.ownHost.get())
}

// OwnAddresses returns the addresses at which peers may dial this server: first the advertised one, and then every server's
// routes, except those that are known to lead elsewhere.
func (p *Peers) OwnAddresses() []string {
	routes, targets := p.Seeds(), p.Transport.Targets()
	for _, id := range p.PeerIDs() {
		routes = append(routes, p.PeerInfo(id).Seeds...)
	}
	elsewhere := func(route string) bool {
		return len(targets[route]) > 0 && !slices.Contains(targets[route], p.host.ServerID())
	}
	return append([]string{p.advertised()}, slices.DeleteFunc(routes, elsewhere)...)
}

// withPort gives an address that names a host alone the port of another one.
func withPort(address, other string) string {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host = strings.Trim(address, "[]")
	}
	if port == "" || port == "0" || port == "-1" {
		_, port, _ = net.SplitHostPort(other)
	}
	return net.JoinHostPort(host, port)
}

// located puts a host into an address that has none, because its server listens on all interfaces.
func located(address string, host netip.Addr) string {
	if !Unlocated(address) || !host.IsValid() {
		return address
	}
	_, port, _ := net.SplitHostPort(address)
	return net.JoinHostPort(host.String(), port)
}

// Unlocated reports whether an address has only a port, because its host is empty or unspecified (such as 0.0.0.0).
func Unlocated(address string) bool {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return false
	}
	a, err := netip.ParseAddr(host)
	return host == "" || err == nil && a.IsUnspecified()
}

// locate notes where this server is, and completes where a server says that it is, by the connection over which it greeted.
func (p *Peers) locate(from *peer.Hello, g *Greeting) {
	p.ownHost.learn(from.Near)
	g.Route = located(g.Route, from.Far)
}
