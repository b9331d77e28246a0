package membership

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// When a cluster was recovered from one server, those of the old one must not take part any more, see
// Recover. That they cannot is due to the id alone, which differs; what is here is for people. And a server that
// learns of it stops: its clients would see a state that the cluster has abandoned.

// foreign says why a server of another cluster is refused.
func (f *Joiner) foreign(from peer.Hello, g *peers.Greeting) error {
	f.checkGivenUp(from.Name, g)
	ours := f.host.Identity().Cluster
	if m := f.host.Meta(); m != nil {
		if former, ok := m.Former(g.Cluster); ok {
			return fmt.Errorf("the refused server belongs to cluster %016x, which was replaced when server %q was recovered alone at %s; to add the refused server as a new one, restart it on another data directory, and keep the old one because it may hold streams that the recovery lost",
				g.Cluster, former.Server, time.Unix(0, former.Time).UTC().Format(time.RFC3339))
		}
		linked := f.invited(from) || f.routedCluster().id == g.Cluster
		if linked && !slices.Contains(g.Former, ours) && f.witness.current() {
			f.abandonSecondCluster(m, g)
		}
	}
	return fmt.Errorf("the refused server belongs to another cluster of the same name (id %016x, ours %016x)", g.Cluster, ours)
}

var errSecondCluster = errors.New("it bootstrapped a second cluster while the members of its original cluster were unreachable")

// abandonSecondCluster restarts this server as a joining one if its cluster has no streams, and the peer's cluster has
// servers with the names of all of ours, and more. That is the situation of a seed that started with an empty disk
// before the members could reach it. The condition cannot hold on both sides.
func (f *Joiner) abandonSecondCluster(m *meta.Machine, g *peers.Greeting) {
	ours, theirs := m.Servers(), memberNames(g)
	unknown := func(s *meta.Server) bool { return !slices.Contains(theirs, s.Name) }
	if len(ours) == 0 || len(ours) >= len(theirs) || slices.ContainsFunc(ours, unknown) || len(m.Streams("")) > 0 {
		return
	}
	if f.abandoned.Swap(true) { // Several members may connect concurrently.
		return
	}
	err := durable.Replace(f.host.Options.FS, filepath.Join(f.host.Options.Dir, host.RemovedMark), ".new", []byte(secondClusterMark))
	f.host.Fail(fmt.Errorf("this server is stopping because %w; %w", errSecondCluster, cmp.Or(err, host.ErrRestart)))
}

// memberNames returns the names of the servers in a peer's cluster, or nil if its handshake lacks them.
func memberNames(g *peers.Greeting) []string {
	var told witnessGreeting
	_ = json.Unmarshal(g.Others[witnessKey], &told)
	return told.Members
}

// secondClusterMark is the content of RemovedMark for errSecondCluster.
const secondClusterMark = "second cluster\n"

// checkGivenUp stops this server if it is of a cluster that goes on without it.
func (f *Joiner) checkGivenUp(name string, g *peers.Greeting) {
	if ours := f.host.Identity().Cluster; ours != 0 && slices.Contains(g.Former, ours) {
		f.host.Fail(fmt.Errorf("this server was excluded by a recovery: its cluster (id %016x) was recovered without it, and server %q belongs to the new cluster (id %016x); to join as a new server, restart on another data directory, and keep %s because it may hold streams that the recovery lost",
			ours, name, g.Cluster, f.host.Options.Dir))
	}
}
