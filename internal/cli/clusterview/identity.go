package clusterview

import (
	"fmt"
	"net"
	"slices"

	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
)

// A replaced server that returns has the same name as its replacement, so the view distinguishes servers by id. Servers
// of older releases do not report their id, and are matched to replicas by name.

// sender returns the server that sent a reply, or nil.
func (v *View) sender(info server.ServerInfo) *Server {
	return v.find(func(s *Server) bool { return s.id == info.ID && s.Name == info.Name })
}

// holder returns the server that holds a replica, or nil. peer is the replica's api.PeerInfo.Peer, or "" if unknown.
func (v *View) holder(name, peer string) *Server {
	if s := v.Server(name); peer == "" || s != nil && s.membership.Peer == "" {
		return s
	}
	return v.find(func(s *Server) bool { return s.membership.Peer == peer })
}

// leadsMeta reports whether a reply comes from the meta leader.
func leadsMeta(h reply[monitor.Jsz]) bool {
	m, own := h.Data.Meta, h.Data.Membership
	return m != nil && m.Leader == h.Server.Name && (own == nil || own.Peer == m.Peer)
}

// addMembership records the servers' ids, and marks the removed servers. It takes removals only from the meta leader,
// because a server may not know that it was removed or readmitted.
func (v *View) addMembership(held []reply[monitor.Jsz]) {
	for _, h := range held {
		if s, own := v.sender(h.Server), h.Data.Membership; s != nil && own != nil {
			s.membership = *own
			if leadsMeta(h) {
				v.ID, v.former = own.Cluster, own.Former
			}
		}
	}
	for _, f := range v.former {
		if s := v.find(func(s *Server) bool { return s.membership.Peer == f.Peer }); s != nil {
			s.Removed, s.Needed, s.Address = true, f.Needed, withRouteHost(s.Address, f.Route)
		}
	}
	if v.Meta == nil {
		return
	}
	for _, p := range v.Meta.Others { // A removed server must not hide that its successor is down.
		if s := v.Server(p.Name); s != nil && s.Removed {
			v.Servers = append(v.Servers, &Server{Name: p.Name, Silent: p.Active})
		}
	}
}

// stoppedFormerMember returns the report for a removed server that does not reply, or nil if none has that name. Its
// disk may be discarded unless a stream needs it.
func (v *View) stoppedFormerMember(name string, forGood bool) *StopReport {
	named := func(f monitor.FormerMember) bool { return f.Name != "" && f.Name == name }
	if !slices.ContainsFunc(v.former, named) {
		return nil
	}
	r := &StopReport{Server: name, Blockers: []string{}, Offline: []StreamName{}, Emptied: []StreamName{}, forGood: forGood}
	if forGood && slices.ContainsFunc(v.former, func(f monitor.FormerMember) bool { return named(f) && f.Needed }) {
		r.Blockers = append(r.Blockers, name+" was removed, but a stream has no quorum without its data: "+
			`start it again, or restore the streams that "cleat cluster check" lists`)
	}
	r.OK = len(r.Blockers) == 0
	return r
}

// withRouteHost replaces a wildcard host in a client address with the host of the same server's cluster address.
func withRouteHost(address, route string) string {
	host, port, _ := net.SplitHostPort(address)
	routeHost, _, err := net.SplitHostPort(route)
	if err != nil || host != "" && !net.ParseIP(host).IsUnspecified() {
		return address
	}
	return net.JoinHostPort(routeHost, port)
}

// removed returns the value of Findings.Removed.
func (v *View) removed() map[string]bool {
	needed := make(map[string]bool)
	for _, s := range v.Servers {
		if s.Removed {
			needed[s.id] = s.Needed
		}
	}
	return needed
}

// setRemoved applies Findings.Removed to an account's view.
func (v *View) setRemoved(needed map[string]bool) {
	for _, s := range v.Servers {
		s.Needed, s.Removed = needed[s.id]
	}
	v.count()
}

// isolatedFormerMember returns the only server that replied, if it knows that it was removed. Its picture of the
// cluster is outdated, because the members refuse its connections.
func (v *View) isolatedFormerMember() *Server {
	s := v.find(func(s *Server) bool { return s.Online })
	if s == nil || !s.membership.Removed || v.find(func(o *Server) bool { return o.Online && o != s }) != nil {
		return nil
	}
	return s
}

// Label returns a server's name, with its address if another server has the same name.
func (v *View) Label(s *Server) string {
	if s.Address == "" || v.find(func(o *Server) bool { return o != s && o.Name == s.Name }) == nil {
		return s.Name
	}
	return s.Name + " at " + s.Address
}

// removalAdvice says what to do with a removed server that is still running.
func (s *Server) removalAdvice() string {
	if s.Needed {
		return fmt.Sprintf("the old server %s at %s was removed or replaced, and is handing over its replicas: keep it running", s.Name, s.Address)
	}
	return fmt.Sprintf("the old server %s at %s was removed or replaced, and no stream needs it: it is safe to stop", s.Name, s.Address)
}
