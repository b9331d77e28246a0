package peers

import (
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// The meta group records a format for each server, and the cluster's format is the lowest of them. An upgraded server
// raises its own recorded format, unless it runs with --hold-format (ADR 24). Finalizing the upgrade raises it for the
// servers with --hold-format too. The format never falls; see meta.Machine.Floor.

// Understands reports whether all servers, including unreachable ones, support a format according to the meta group.
// For a format above meta.Machine.Floor, it also returns false if a server's handshake shows that it has been
// downgraded.
func (p *Peers) Understands(format int) bool {
	m := p.host.Meta()
	switch {
	case m == nil:
		return false
	case !p.host.Clustered():
		return format <= p.OfferedFormat()
	case format <= m.Floor():
		return true
	}
	return !slices.ContainsFunc(m.Servers(), func(s *meta.Server) bool { return s.Format < format || p.Lacks(s.ID, format) })
}

// DropDowngraded disconnects servers whose build does not support the cluster's format. They can have connected just
// before the format was raised.
func (p *Peers) DropDowngraded() {
	for id, g := range p.StoragePeers() { // order: each is handled alone
		if g.Format() < p.host.Meta().Floor() {
			p.Transport.Reconnect(id)
		}
	}
}

// OfferedFormat returns the cluster format that this server asks the meta group to record as supported by it. That is
// the build's newest format, or an older one if the server runs with --hold-format.
func (p *Peers) OfferedFormat() int {
	if !p.host.Options.HoldFormat {
		return meta.Format
	}
	m, held := p.host.Meta(), max(meta.FormatMin, p.host.Identity().Format)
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
func (p *Peers) anyLacks(format int) bool {
	return slices.ContainsFunc(p.host.Meta().Servers(), func(s *meta.Server) bool { return p.Lacks(s.ID, format) })
}

// FormatToAdmit returns the cluster format that the meta group records for a joining server. The cluster runs at the
// lowest format recorded for any server, so recording a lower one would disable features that are in use. The server
// therefore gets the cluster's current format if its build supports it, even if it was started with --hold-format.
func (p *Peers) FormatToAdmit(g Greeting) int {
	format := g.Offered()
	for format < g.Format() && p.Understands(format+1) {
		format++
	}
	return format
}

// Lacks reports whether a server's latest handshake showed a build that does not support the format.
func (p *Peers) Lacks(server uint64, format int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	g, ok := p.extra[server]
	return ok && g.Format() < format
}

// Offered returns the format that the sender asks the meta group to record for it, and at least meta.FormatMin.
func (g *Greeting) Offered() int { return max(meta.FormatMin, g.MetaLatest) }

// Format returns the newest format that the sender's build supports.
func (g *Greeting) Format() int { return max(g.MetaFormat, g.MetaLatest, g.MetaHeld) }
