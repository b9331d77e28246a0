package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// The meta group records a format for each server, and the cluster's format is the lowest of them. An upgraded server
// raises its own recorded format, unless it runs with --hold-format (ADR 24). Finalizing the upgrade raises it for the
// servers with --hold-format too.

// Understands reports whether all servers, including unreachable ones, support a format according to the meta group. It
// also returns false if a server's handshake shows that it has been downgraded since.
func (p *peers) Understands(format int) bool {
	m := p.host.Meta()
	switch {
	case m == nil:
		return false
	case !p.Clustered():
		return format <= p.offeredFormat()
	}
	return !slices.ContainsFunc(m.Servers(), func(s *meta.Server) bool { return s.Format < format || p.lacks(s.ID, format) })
}

// checkDowngrade refuses a server whose build is too old for a stream of which it has a replica. The old build would
// apply the stream's log differently, and would not respect its read leases. A joining server could be given a replica
// of any stream, so it is checked against all streams.
func checkDowngrade(m *meta.Machine, server uint64, supported int) error {
	recorded := meta.Format
	for _, s := range m.Servers() {
		recorded = min(recorded, s.Format)
	}
	if supported >= recorded {
		return nil
	}
	joining := m.Server(server) == nil
	for _, s := range m.Streams("") {
		needed := meta.FormatOf(&s.Config)
		if s.Config.Retain() > 0 && recorded >= meta.FormatRetainLinks {
			needed = max(needed, meta.FormatRetainLinks) // The meta group does not record the layout of the archive.
		}
		if s.Config.AllowAtomicPublish && recorded >= meta.FormatBareMembers {
			needed = max(needed, meta.FormatBareMembers) // Its log may hold a stream.KindBareBatch.
		}
		if _, has := s.On(server); (has || joining) && needed > supported {
			return fmt.Errorf("the server runs a build with format %d, but a replica of stream %q needs format %d; install the newer build",
				supported, s.Config.Name, needed)
		}
	}
	return nil
}

// offeredFormat returns the cluster format that this server asks the meta group to record as supported by it. That is
// the build's newest format, or an older one if the server runs with --hold-format.
func (p *peers) offeredFormat() int {
	if !p.host.opts.HoldFormat {
		return meta.Format
	}
	if m := p.host.Meta(); m != nil {
		if own := m.Server(p.host.id.server); own != nil && own.Format > meta.FormatHeld && !p.anyLacks(own.Format) {
			return own.Format
		}
	}
	return meta.FormatHeld
}

// anyLacks reports whether some server runs a build that does not support the cluster format. If so, the cluster cannot
// have used that format yet, and a server that restarts with --hold-format may safely return to an older format.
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
