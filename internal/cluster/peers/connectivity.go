package peers

import (
	"fmt"
	"slices"
	"strings"
)

// PeerError describes why this server has no working connection to another member.
type PeerError struct {
	ID      uint64
	Server  string
	Address string
	Cause   string // the last connection error; "" if there has been none yet
}

func (e PeerError) Error() string {
	if e.Cause == "" {
		return fmt.Sprintf("no connection to server %q", e.Server)
	}
	return fmt.Sprintf("no connection to server %q at %s: %s", e.Server, e.Address, e.Cause)
}

// Connected reports whether messages can flow both ways between this server and another. Each of the two sends over the
// connections that it has opened, so a certificate or a firewall can break one direction alone.
func (p *Peers) Connected(server uint64) bool {
	return server == p.host.ServerID() || p.Reachable(server) && p.Transport.Calling(server)
}

// PeerErrors returns an error for each member that this server is not connected to.
func (p *Peers) PeerErrors() (all []PeerError) {
	m := p.host.Meta()
	if m == nil || p.Transport == nil {
		return nil
	}
	failures, inbound := p.Transport.Failures(), p.Transport.InboundFailure()
	greeted, _ := p.addresses.known()
	for _, s := range m.Servers() {
		if p.Connected(s.ID) {
			continue
		}
		e := PeerError{Server: s.Name, Address: s.Route, ID: s.ID}
		if a, ok := greeted[s.ID]; ok {
			e.Address = a.address
		}
		if f := failures[e.Address]; !p.Reachable(s.ID) {
			e.Cause = f.Cause
		} else if inbound != "" {
			e.Cause = "it has not connected back to this server, and a recent TLS handshake failed: " + inbound
		} else {
			e.Cause = "it answers, but has not connected back to this server at " + p.advertised()
		}
		all = append(all, e)
	}
	return all
}

// ConnectionErrors describes the failed connections as a suffix for an error, or returns "" if there are none. A server
// that knows no members, because it has not joined or has no JetStream, reports its configured routes.
func (p *Peers) ConnectionErrors() string {
	var all []string
	for _, e := range p.PeerErrors() {
		all = append(all, e.Error())
	}
	if p.host.Meta() == nil && p.Transport != nil {
		failures := p.Transport.Failures()
		for _, address := range p.Seeds() {
			if f, ok := failures[address]; ok {
				all = append(all, fmt.Sprintf("no connection to %s: %s", address, f.Cause))
			}
		}
		if inbound := p.Transport.InboundFailure(); inbound != "" {
			all = append(all, inbound)
		}
	}
	if len(all) == 0 {
		return ""
	}
	return ": " + strings.Join(all, "; ")
}

// ReachesMajority reports whether this server is connected to a majority of the members, counting itself. If it is not,
// it cannot tell whether the others are down or are serving without it.
func (p *Peers) ReachesMajority() bool {
	n, members := 0, p.host.Meta().Servers()
	for _, s := range members {
		if p.Connected(s.ID) {
			n++
		}
	}
	return 2*n > len(members)
}

// CheckGateway is the readiness check (see Cluster.Serving) of a server without JetStream, which needs a connection to
// a server with JetStream. If the cluster has never had one, it only routes messages. The check then fails only if this
// server has no peer and a handshake has failed.
func (p *Peers) CheckGateway() error {
	needed := p.Transport.InboundFailure() != ""
	for _, f := range p.Transport.Failures() { // order: any failure will do
		needed = needed || f.Answered
	}
	needed = needed && len(p.PeerIDs()) == 0
	var gateways []uint64
	p.mu.Lock()
	for id, g := range p.extra { // order: any gateway will do
		if !g.MessagesOnly {
			gateways = append(gateways, id)
		}
	}
	p.mu.Unlock()
	if slices.ContainsFunc(gateways, p.Connected) || len(gateways) == 0 && !needed {
		return nil
	}
	return fmt.Errorf("this server is not connected to a server with JetStream%s", p.ConnectionErrors())
}
