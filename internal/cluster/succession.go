package cluster

import (
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/planted"
)

// succession settles which server holds a name: when a replaced server returns with its data, and when a member is
// started under another name. The plan loop owns it. See docs/dev/adr/0040-server-identity.md.
type succession struct {
	answers func(server uint64) bool // see witness.answers
	waiting map[uint64]time.Time     // by returned server: since when its successor has not answered
	warned  bool                     // that this server's name is taken
}

// heardAfter is how long after a server connects a liveness message from another server proves that both are running.
// An earlier message may have been delayed.
const heardAfter = time.Second

// settleReturns decides, on the meta group's leader, what becomes of the replaced servers that are connected. One whose
// successor is gone gets its place back. One whose successor is running stays removed, and hands over its replicas.
func (pl *placer) settleReturns(now time.Time) {
	before := pl.succession.waiting
	pl.succession.waiting = nil
	if !pl.registry.metaGroup.leads() {
		return
	}
	m := pl.host.Meta()
	for _, s := range m.AllServers() {
		if !pl.returned(s.ID) {
			continue
		}
		name, route := pl.peers.announced(s.ID)
		c := &meta.Return{ID: s.ID, Name: name, Guard: pl.guard(true)}
		if holders := m.Named(name); len(holders) > 0 {
			holder := holders[0]
			c.Prior = holder.ID
			switch {
			case name != s.Name || len(holders) > 1 || pl.peers.outlives(holder.ID, s.ID):
				c.Guard = nil
			case pl.succession.answers(holder.ID):
				continue
			case route != holder.Route: // Otherwise the successor cannot be running.
				since, known := before[s.ID]
				if !known {
					since = now
				}
				if pl.succession.waiting == nil {
					pl.succession.waiting = make(map[uint64]time.Time)
				}
				if pl.succession.waiting[s.ID] = since; now.Sub(since) < holderGrace {
					continue
				}
			}
		}
		pl.proposeReturn(c)
	}
}

func (pl *placer) proposeReturn(c *meta.Return) {
	pl.registry.ProposeMeta(meta.Encode(meta.KindReturn, c), metaOutcome(func(err error) {
		log := pl.host.opts.Logger.With("server", c.Name, "server_id", fmt.Sprintf("%016x", c.ID))
		switch {
		case err != nil: // The next round tries again.
		case c.Guard != nil:
			log.Info("Readmitted a replaced server that has returned with its data")
		default:
			log.Warn("A replaced server has returned while its name is in use; it only hands over the streams that need it")
			pl.peers.transport.Reconnect(c.ID) // If none does, the next handshake tells it that it is removed.
		}
	}))
}

// returned reports whether a replaced server is connected, and has yet to be readmitted or removed for good.
func (pl *placer) returned(server uint64) bool {
	s := pl.host.Meta().Server(server)
	return s != nil && s.Replaced && pl.peers.reachable(server)
}

// nameToRecord returns the name that the meta group should record for this server. That is its configured name, unless
// another member has it.
func (pl *placer) nameToRecord(known *meta.Server) string {
	taken := checkOwnName(pl.host)
	if taken != nil && !pl.succession.warned {
		pl.host.opts.Logger.Error("Server name is taken; keeping the recorded name", "error", taken)
	}
	if pl.succession.warned = taken != nil; taken == nil {
		return pl.host.opts.Name
	}
	// Two servers whose volumes were swapped would wait for each other, so this one releases its recorded name if
	// another misnamed member asks for it.
	wants := func(s *meta.Server) bool {
		name, _ := pl.peers.announced(s.ID)
		return name == known.Name && s.Name != name && pl.peers.reachable(s.ID)
	}
	if slices.ContainsFunc(pl.host.Meta().Servers(), wants) {
		return fmt.Sprintf("%s-%016x", known.Name, known.ID)
	}
	return known.Name
}

// checkOwnName returns an error if this server is configured with the name of another member.
func checkOwnName(h *host) error {
	own := h.Meta().Server(h.id.server)
	if own == nil || own.Removed || own.Name == h.opts.Name || planted.NameTaken.On() {
		return nil
	}
	if holders := h.Meta().Named(h.opts.Name); len(holders) > 0 {
		return fmt.Errorf("server_name %q belongs to the member at %s, and the data directory %s belongs to member %q; correct server_name and restart",
			h.opts.Name, holders[0].Route, h.opts.Dir, own.Name)
	}
	return nil
}

// announced returns the name and address in a server's latest handshake.
func (p *peers) announced(server uint64) (name, route string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.greeted[server].Name, p.extra[server].Route
}

// outlives reports whether server has shown that it is running since other connected.
func (p *peers) outlives(server, other uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return server == p.host.id.server || p.alive[server].Sub(p.since[other]) > heardAfter
}
