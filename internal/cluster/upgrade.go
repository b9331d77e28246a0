package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// The meta group records a format for each server, and the cluster's format is the lowest of them. An upgraded server
// raises its own recorded format, unless it runs with --hold-format (ADR 24). Finalizing the upgrade raises it for the
// servers with --hold-format too. From meta.FormatIdentity on the format never falls; see meta.Machine.Floor.

// Understands reports whether all servers, including unreachable ones, support a format according to the meta group. Above
// the floor, it also returns false if a server's handshake shows that it has been downgraded since.
func (p *peers) Understands(format int) bool {
	m := p.host.Meta()
	switch {
	case m == nil:
		return false
	case !p.Clustered():
		return format <= p.offeredFormat()
	case format <= m.Floor():
		return true
	}
	return !slices.ContainsFunc(m.Servers(), func(s *meta.Server) bool { return s.Format < format || p.lacks(s.ID, format) })
}

// checkDowngrade refuses a server whose build is older than the cluster's format, because it would apply the logs
// differently.
func checkDowngrade(m *meta.Machine, supported int) error {
	if format := m.Recorded(); supported < format {
		return fmt.Errorf("the server runs a build with format %d, but the cluster has moved to format %d and cannot be downgraded; install the newer build", supported, format)
	}
	return nil
}

// dropDowngraded disconnects the servers that were admitted with an older build just before the format rose.
func (p *peers) dropDowngraded() {
	for id, g := range p.met() { // order: each is handled alone
		if g.format() < p.host.Meta().Floor() {
			p.transport.Reconnect(id)
		}
	}
}

// markFormat records the format in the data directory once it has reached meta.FormatIdentity, so that older builds
// refuse to open the directory. Only the reconciler calls it once the server runs.
func (h *host) markFormat(format int) {
	id := h.identity()
	if format < meta.FormatIdentity || format <= id.format {
		return
	}
	id.format = format
	if err := id.save(h.opts.FS, h.opts.Dir); err != nil {
		h.opts.Logger.Debug("Failed to mark the data directory with its format; retrying", "error", err)
		return
	}
	h.idMu.Lock()
	defer h.idMu.Unlock()
	h.id.format = format
}

var errMetaRewritten = fmt.Errorf("%w: an older build has rewritten the ids of its streams", replica.ErrLost)

// rewritten reports whether a build from before meta.FormatIncarnations has replayed the meta group's log on a
// directory that was not marked yet. Such a build drops the random part of each stream's id, so the stream would be
// served empty beside its real data.
func rewritten(m *meta.Machine, logs []wal.GroupID) bool {
	issued := make(map[uint64]bool)
	for _, g := range logs {
		if real := (meta.Stream{Group: uint64(g)}); real.Incarnation() != 0 {
			issued[real.IssuedAt()] = true
		}
	}
	return slices.ContainsFunc(m.Streams(""), func(s *meta.Stream) bool { return issued[s.Group] })
}

// offeredFormat returns the cluster format that this server asks the meta group to record as supported by it. That is
// the build's newest format, or an older one if the server runs with --hold-format.
func (p *peers) offeredFormat() int {
	if !p.host.opts.HoldFormat {
		return meta.Format
	}
	m, held := p.host.Meta(), max(meta.FormatHeld, p.host.identity().format)
	if m == nil {
		return held
	}
	if own := m.Server(p.host.id.server); own != nil && !p.anyLacks(own.Format) {
		return max(held, own.Format)
	}
	return max(held, m.Recorded())
}

// anyLacks reports whether some server runs a build that does not support the cluster format. If so, the cluster cannot
// have used that format yet, and a server that restarts with --hold-format may safely return to the cluster's format.
func (p *peers) anyLacks(format int) bool {
	return slices.ContainsFunc(p.host.Meta().Servers(), func(s *meta.Server) bool { return p.lacks(s.ID, format) })
}

// formatToAdmit returns the cluster format that the meta group records for a joining server. The cluster runs at the
// lowest format recorded for any server, so recording a lower one would disable features that are in use. The server
// therefore gets the cluster's current format if its build supports it, even if it was started with --hold-format.
func (p *peers) formatToAdmit(g greeting) int {
	format := max(meta.FormatBase, g.MetaLatest)
	for format < g.format() && p.Understands(format+1) {
		format++
	}
	return format
}

func (p *peers) greetingOf(server uint64) (g greeting, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g, ok = p.extra[server]
	return g, ok
}

// recordOwnFormat saves a standalone server's current data format in the meta group, so that a later start with
// --hold-format keeps that format instead of falling back to an older one.
func (c *Cluster) recordOwnFormat() {
	own := c.Meta().Server(c.id.server)
	if format := c.offeredFormat(); own != nil && own.Format < format && format > meta.FormatHeld {
		c.proposeFormat(own, format, func(error) {}) // If it fails, the next start tries again.
	}
}

func (c *Cluster) proposeFormat(known *meta.Server, format int, done func(error)) {
	raised := *known
	raised.Format = format
	c.ProposeMeta(c.joinCommand(meta.JoinServer{Server: raised, Prior: known}), WaiterFunc(func(result any, err error) {
		switch r, _ := result.(*meta.Result); {
		case err != nil:
			done(err)
		case r.Err != nil:
			done(r.Err)
		case r.Server.Format < format: // The record changed in the meantime.
			done(ErrUnavailable)
		default:
			done(nil)
		}
	}))
}

// UpgradeStatus returns the current cluster format and each server's format, which shows the servers that hold back an
// upgrade.
func (c *Cluster) UpgradeStatus() api.UpgradeStatus {
	status := api.UpgradeStatus{Latest: meta.Format, Inactive: []string{}}
	for status.Format = meta.Format; status.Format > 0 && !c.Understands(status.Format); {
		status.Format--
	}
	for _, s := range c.Meta().Servers() {
		one := api.ServerFormat{Name: s.Name, Recorded: s.Format, Online: c.isUp(s.ID)}
		if s.ID == c.id.server {
			one.Name, one.Supported, one.Held = c.opts.Name, meta.Format, c.opts.HoldFormat
		} else {
			g, _ := c.greetingOf(s.ID)
			one.Supported, one.Held = g.format(), g.MetaHeld != 0
		}
		status.Servers = append(status.Servers, one)
	}
	for _, p := range meta.Protections {
		if p.Format > status.Format {
			status.Inactive = append(status.Inactive, p.Name)
		}
	}
	return status
}

// FinalizeUpgrade raises the cluster's format to this build's, overriding --hold-format. Rollback is then no longer
// possible. Every server must be reachable and run a build that supports the format. It is safe to repeat after a
// failure.
func (c *Cluster) FinalizeUpgrade(done func(error)) {
	var blockers []string
	status := c.UpgradeStatus()
	for _, s := range status.Servers {
		switch {
		case status.Format == meta.Format:
		case !s.Online:
			blockers = append(blockers, s.Name+" is unreachable")
		case s.Supported < meta.Format:
			blockers = append(blockers, s.Name+" runs an older build")
		}
	}
	if len(blockers) > 0 {
		done(api.UpgradeRefusal(fmt.Sprintf("cannot finalize format %d: %s", meta.Format, strings.Join(blockers, ", "))))
		return
	}
	c.raiseFormats(c.Meta().Servers(), done)
}

func (c *Cluster) raiseFormats(servers []*meta.Server, done func(error)) {
	servers = slices.DeleteFunc(servers, func(s *meta.Server) bool { return s.Format >= meta.Format })
	if len(servers) == 0 {
		c.ReadMeta(done) // The next status from this server must show the result.
		return
	}
	c.proposeFormat(servers[0], meta.Format, func(err error) {
		if err != nil || c.ctx.Err() != nil {
			done(ErrUnavailable)
			return
		}
		c.wg.Go(func() { c.raiseFormats(servers[1:], done) })
	})
}
