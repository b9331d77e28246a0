package cluster

import (
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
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
	case !p.host.Clustered():
		return format <= p.offeredFormat()
	case format <= m.Floor():
		return true
	}
	return !slices.ContainsFunc(m.Servers(), func(s *meta.Server) bool { return s.Format < format || p.lacks(s.ID, format) })
}

// dropDowngraded disconnects the servers that were admitted with an older build just before the format rose.
func (p *peers) dropDowngraded() {
	for id, g := range p.met() { // order: each is handled alone
		if g.format() < p.host.Meta().Floor() {
			p.transport.Reconnect(id)
		}
	}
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
	if own := m.Server(p.host.ServerID()); own != nil && !p.anyLacks(own.Format) {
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

// agreeOnMeta reports whether the meta machines of all servers had reached meta.FormatBase when they were last heard of.
func (p *peers) agreeOnMeta() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !slices.ContainsFunc(p.host.Meta().Servers(), func(s *meta.Server) bool {
		return s.ID != p.host.ServerID() && p.extra[s.ID].MetaFormat != meta.FormatBase
	})
}

// lacks reports whether a server was of a version without a format when it was last heard of.
func (p *peers) lacks(server uint64, format int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	g, ok := p.extra[server]
	return ok && g.format() < format
}

func (g *greeting) format() int { return max(g.MetaFormat, g.MetaLatest, g.MetaHeld) }
