package membership

import (
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/planted"
)

// succession is the state for resolving conflicts over a server name. They arise when a replaced server returns with
// its data, and when a member is started under another member's name. The roster's loop owns it. See
// docs/dev/adr/0040-server-identity.md.
type succession struct {
	waiting map[uint64]time.Time // for each returned server, since when its replacement has been unreachable
	warned  bool                 // the conflict over this server's name has been logged
}

// heardAfter is how long after one server connects a liveness message from another must arrive to prove that both are
// running. An earlier message may have been delayed in transit.
const heardAfter = time.Second

// settleReturns handles replaced servers that have connected again. It acts only on the meta group's leader. If the
// server's replacement is gone, the server becomes a member again. If the replacement is running, the server stays
// removed, and its replicas are moved off it.
func (ro *Roster) settleReturns(now time.Time) {
	before := ro.succession.waiting
	ro.succession.waiting = nil
	if !ro.metaLog.MetaStatus().Leading {
		return
	}
	m := ro.host.Meta()
	for _, s := range m.AllServers() {
		if !s.Replaced || !ro.peers.Reachable(s.ID) {
			continue
		}
		announced := ro.peers.PeerInfo(s.ID)
		name, route := announced.Name, announced.Route
		c := &meta.Return{ID: s.ID, Name: name, Guard: ro.guard(true)}
		if holders := m.Named(name); len(holders) > 0 {
			holder := holders[0]
			c.Prior = holder.ID
			switch {
			case name != s.Name || len(holders) > 1 || ro.outlives(holder.ID, s.ID):
				c.Guard = nil
			case ro.answers(holder.ID):
				continue
			case route != holder.Route: // At the same address, the replacement cannot be running, so there is no need to wait.
				since, known := before[s.ID]
				if !known {
					since = now
				}
				if ro.succession.waiting == nil {
					ro.succession.waiting = make(map[uint64]time.Time)
				}
				ro.succession.waiting[s.ID] = since
				if now.Sub(since) < HolderGrace {
					continue
				}
			}
		}
		ro.proposeReturn(c)
	}
}

func (ro *Roster) proposeReturn(c *meta.Return) {
	ro.metaLog.ProposeMeta(meta.Encode(meta.KindReturn, c), meta.Outcome(func(err error) {
		log := ro.host.Options.Logger.With("server", c.Name, "server_id", fmt.Sprintf("%016x", c.ID))
		switch {
		case err != nil: // The next round tries again.
		case c.Guard != nil:
			log.Info("Readmitted a replaced server that has returned with its data")
		default:
			log.Warn("A replaced server has returned while its name is in use; it only hands over the streams that need it")
		}
	}))
}

// dismissPredecessors disconnects removed servers whose name now belongs to a member, once no stream needs them. Their
// next handshake is refused with the reason.
func (ro *Roster) dismissPredecessors() {
	m := ro.host.Meta()
	for _, id := range ro.peers.PeerIDs() {
		if s := m.Server(id); s != nil && s.Removed && len(m.Named(s.Name)) > 0 && !ro.readmits(s) {
			ro.peers.Transport.Reconnect(id)
		}
	}
}

// nameToRecord returns the name that the meta group should record for this server. That is its configured name, unless
// another member has it.
func (ro *Roster) nameToRecord(known *meta.Server) string {
	taken := CheckOwnName(ro.host)
	if taken != nil && !ro.succession.warned {
		ro.host.Options.Logger.Error("Server name is taken; keeping the recorded name", "error", taken)
	}
	ro.succession.warned = taken != nil
	if taken == nil {
		return ro.host.Options.Name
	}
	// Two servers whose volumes were swapped would each wait for the other's name. To break that deadlock, this server
	// releases its recorded name if another misnamed member is configured with it.
	wants := func(s *meta.Server) bool {
		name := ro.peers.PeerInfo(s.ID).Name
		return name == known.Name && s.Name != name && ro.peers.Reachable(s.ID)
	}
	if slices.ContainsFunc(ro.host.Meta().Servers(), wants) {
		return fmt.Sprintf("%s-%016x", known.Name, known.ID)
	}
	return known.Name
}

// CheckOwnName returns an error if this server is configured with the name of another member.
func CheckOwnName(h *host.Host) error {
	own := h.Meta().Server(h.ServerID())
	if own == nil || own.Removed || own.Name == h.Options.Name || planted.NameTaken.On() {
		return nil
	}
	if holders := h.Meta().Named(h.Options.Name); len(holders) > 0 {
		return fmt.Errorf("server_name %q belongs to the member at %s, and the data directory %s belongs to member %q; correct server_name and restart",
			h.Options.Name, holders[0].Route, h.Options.Dir, own.Name)
	}
	return nil
}

// outlives reports whether server has sent a liveness message well after other connected, which proves that both are
// running.
func (ro *Roster) outlives(server, other uint64) bool {
	return server == ro.host.ServerID() || ro.peers.PeerInfo(server).Alive.Sub(ro.peers.PeerInfo(other).Since) > heardAfter
}
