package cluster

import (
	"fmt"
	"slices"
	"time"
)

// When a cluster was recovered from one server, those of the old one must not take part any more, see
// Recover. That they cannot is due to the id alone, which differs; what is here is for people. And a server that
// learns of it stops: its clients would see a state that the cluster has abandoned.

// foreign says why a server of another cluster is refused.
func (p *peers) foreign(name string, g *greeting) error {
	p.checkGivenUp(name, g)
	ours := p.host.identity().cluster
	if m := p.host.Meta(); m != nil {
		if f, ok := m.Former(g.Cluster); ok {
			return fmt.Errorf("it belongs to cluster %016x, which was replaced when server %q was recovered alone at %s; to add it as a new server, stop it, move its data directory away and restart it",
				g.Cluster, f.Server, time.Unix(0, f.Time).UTC().Format(time.RFC3339))
		}
	}
	return fmt.Errorf("it belongs to another cluster of the same name (id %016x, ours %016x)", g.Cluster, ours)
}

// checkGivenUp stops this server if it is of a cluster that goes on without it.
func (p *peers) checkGivenUp(name string, g *greeting) {
	if ours := p.host.identity().cluster; ours != 0 && slices.Contains(g.Former, ours) {
		p.host.onFatal(fmt.Errorf("this server was excluded by a recovery: its cluster (id %016x) was recovered without it, and server %q belongs to the new cluster (id %016x); to join as a new server, move the data directory %s away and restart",
			ours, name, g.Cluster, p.host.opts.Dir))
	}
}
