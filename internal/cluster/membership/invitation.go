package membership

import (
	"errors"

	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// A member recognizes its peers by the cluster id. An empty server, or one without JetStream, has no such id, and may have
// been given an address that another cluster still remembers. It therefore accepts only the peers that configured routes link
// it to. The check is part of the handshake, because connected servers route their clients' requests to each other.
// See docs/dev/adr/0080-the-right-cluster.md.

var errUninvited = errors.New("the address is only remembered, and no cluster.routes link the two servers yet; " +
	"if they belong to one cluster, list a running member in the new server's cluster.routes")

// invited reports whether the configuration is evidence that a peer belongs to this server's cluster.
func (f *Joiner) invited(from peer.Hello) bool { return from.Configured || f.isLoneSeed() }

// isLoneSeed reports whether this server has no route to another server, so that it can only be called.
func (f *Joiner) isLoneSeed() bool {
	r := f.routes(func(uint64) bool { return true })
	return len(r.Others)+len(r.Missing)+len(r.Shared)+len(r.Silent) == 0
}

// introduced reports whether a server was accepted before, or is connected to an accepted one, or is in the cluster of one.
func (f *Joiner) introduced(server, cluster uint64) bool {
	for id, known := range f.peers.KnownPeers() { // order: any will do
		if id == server || cluster != 0 && known.Cluster == cluster {
			return true
		}
	}
	return f.peers.Reported(server)
}
