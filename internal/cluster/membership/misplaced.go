package membership

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
)

// A cluster of one server always has a quorum. If its routes lead to another cluster, its clients expect that cluster's
// buckets, and would be told that they do not exist.

// errMisplaced refuses an empty caller, which would otherwise find two clusters and join neither.
var errMisplaced = errors.New("a server whose own data keeps it out of the cluster admits no other server; see its /healthz")

// foreignRoutes records the configured routes at which a member of another cluster answered last.
type foreignRoutes struct {
	mu        sync.Mutex
	byAddress map[routeAddress]foreignCluster
}

type routeAddress struct {
	route string
	ip    netip.Addr // see peer.Hello.DialedIP
}

type foreignCluster struct {
	id      uint64
	server  string
	members int
}

// noteRoute records which cluster has answered a connection that this server dialed.
func (f *Joiner) noteRoute(answer peer.Hello, g *peers.Greeting) {
	if answer.Dialed == "" || !answer.Configured {
		return
	}
	r, ours, at := &f.foreignRoutes, f.host.Identity().Cluster, routeAddress{answer.Dialed, answer.DialedIP}
	r.mu.Lock()
	defer r.mu.Unlock()
	if ours == 0 || g.Cluster == 0 || g.Cluster == ours {
		delete(r.byAddress, at)
		return
	}
	r.byAddress[at] = foreignCluster{g.Cluster, answer.Name, len(memberNames(g))}
}

// routedCluster returns the largest other cluster that this server's routes lead to, or the zero value. It ignores the
// clusters that this one has replaced in a recovery.
func (f *Joiner) routedCluster() (largest foreignCluster) {
	r, routes := &f.foreignRoutes, f.peers.Seeds()
	r.mu.Lock()
	defer r.mu.Unlock()
	for at, other := range r.byAddress { // order: the ids and names break ties
		if _, replaced := f.host.Meta().Former(other.id); replaced || other.members == 0 || !slices.Contains(routes, at.route) {
			continue
		}
		if cmp.Or(cmp.Compare(other.members, largest.members), cmp.Compare(largest.server, other.server), cmp.Compare(largest.id, other.id)) > 0 {
			largest = other
		}
	}
	return largest
}

// Misplaced returns an error if this server is the only member of its cluster, and its routes lead to another one.
// outnumbered is false if that has one member too, because either of the two may then have the right data.
// The meta group must be open.
func (f *Joiner) Misplaced() (outnumbered bool, err error) {
	m, other := f.host.Meta(), f.routedCluster()
	if other.id == 0 || len(m.Servers()) != 1 || !f.witness.current() {
		return false, nil
	}
	holds := "data from an earlier use"
	if len(m.Streams("")) > 0 {
		holds = "buckets or streams of its own"
	}
	return other.members > 1, fmt.Errorf("this server cannot join the cluster of server %q, which its routes lead to, because its data directory %s holds %s; "+
		"to join, stop the server and move that data away; to use or back up the data, start the server without the cluster block",
		other.server, f.host.Options.Dir, holds)
}
