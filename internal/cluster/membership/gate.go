package membership

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
)

// Greet validates and records a peer's handshake.
func (f *Joiner) Greet(from peer.Hello) error {
	var g peers.Greeting
	if err := json.Unmarshal(from.Extra, &g); err != nil {
		return fmt.Errorf("malformed handshake: %w", err)
	}
	f.noteRoute(from, &g)
	id := f.host.Identity()
	switch {
	case id.Cluster != 0 && g.Cluster != 0 && id.Cluster != g.Cluster:
		return f.foreign(from, &g)
	case id.Blank() && !f.invited(from, &g) && !f.introduced(from.Server, g.Cluster):
		return errUninvited
	case g.MessagesOnly || f.host.Options.MessagesOnly: // Servers without JetStream do not bootstrap, so their routes need not match.
	case id.Cluster == 0 && g.Cluster == 0 && !g.Notices && !slices.Equal(g.Seeds, f.peers.Seeds()):
		return fmt.Errorf("cannot bootstrap with a server of an earlier version unless cluster.routes is identical on both (peer: %v, this server: %v); make the lists identical, or run this version on all servers",
			g.Seeds, f.peers.Seeds())
	}
	if m := f.host.Meta(); m != nil {
		if s := m.Server(from.Server); s != nil && s.Removed && !f.roster.readmits(s) {
			return removedError(from.Name, from.Server)
		}
		if err := checkDowngrade(m, g.Format()); err != nil && !g.MessagesOnly {
			return err
		}
		if outnumbered, _ := f.Misplaced(); outnumbered && g.Cluster == 0 {
			return errMisplaced
		}
	}
	if err := f.witness.greet(from, &g); err != nil {
		return err
	}
	f.peers.AcceptPeer(from, g)
	return nil
}

// Refused is called when a peer rejects this server's handshake. It checks whether the reason is that this server was
// removed, was excluded by a cluster recovery, or has the same id as another running server.
func (f *Joiner) Refused(by peer.Hello) {
	var g peers.Greeting
	if err := json.Unmarshal(by.Extra, &g); err == nil {
		f.checkGivenUp(by.Name, &g)
		f.noteRoute(by, &g)
	}
	switch {
	case by.RefusalCode == peer.RefusedRemoved,
		by.RefusalCode == "" && by.Refused == removedError(f.host.Options.Name, f.host.ServerID()).Error(): // Earlier releases send no code.
		f.removed()
	case by.RefusalCode == peer.RefusedDuplicate:
		f.witness.refusedAsDuplicate(by.Name)
	}
}

// checkDowngrade refuses a server whose build is older than the cluster's format, because it would apply the logs
// differently.
func checkDowngrade(m *meta.Machine, supported int) error {
	if format := m.Recorded(); supported < format {
		return fmt.Errorf("the server runs a build with format %d, but the cluster has moved to format %d and cannot be downgraded; install the newer build", supported, format)
	}
	return nil
}
