package membership

import (
	"encoding/json"
	"fmt"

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
	case g.Format() < meta.FormatMin:
		return f.refuseOld(from, &g)
	case id.Blank() && !f.invited(from) && !f.introduced(from.Server, g.Cluster):
		return errUninvited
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
	switch by.RefusalCode {
	case peer.RefusedRemoved:
		f.removed()
	case peer.RefusedDuplicate:
		f.witness.refusedAsDuplicate(by.Name)
	}
}

// checkDowngrade refuses a server whose build is older than the cluster's format, because it would apply the logs
// differently.
func checkDowngrade(m *meta.Machine, supported int) error {
	if format := m.Recorded(); supported < format {
		return downgradeError(supported, format)
	}
	return nil
}

func downgradeError(supported, format int) error {
	return fmt.Errorf("the server runs a build with format %d, but the cluster has moved to format %d and cannot be downgraded; install the newer build", supported, format)
}

// refuseOld refuses a build below meta.FormatMin. An empty server without routes also stops if a member of a cluster
// calls it, because it would otherwise bootstrap a second cluster.
func (f *Joiner) refuseOld(from peer.Hello, g *peers.Greeting) error {
	err := f.Barrier.refuse(from.Server, from.Name, g)
	if f.host.Identity().Blank() && !f.host.Options.MessagesOnly && g.Cluster != 0 && f.isLoneSeed() {
		f.host.Fail(err)
	}
	return err
}
