package membership

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
)

// RecordOwnFormat saves a standalone server's current data format in the meta group, so that a later start with
// --hold-format keeps that format instead of falling back to an older one.
func (ro *Roster) RecordOwnFormat() {
	own := ro.host.Meta().Server(ro.host.ServerID())
	if format := ro.peers.OfferedFormat(); own != nil && own.Format < format {
		ro.proposeFormat(own, format, func(error) {}) // If it fails, the next start tries again.
	}
}

func (ro *Roster) proposeFormat(known *meta.Server, format int, done func(error)) {
	raised := *known
	raised.Format = format
	ro.metaLog.ProposeMeta(meta.Encode(meta.KindJoinServer, &meta.JoinServer{Server: raised, Prior: known}), meta.OnResult(func(r *meta.Result, err error) {
		switch {
		case err != nil:
			done(err)
		case r.Server.Format < format: // The record changed in the meantime.
			done(replica.ErrUnavailable)
		default:
			done(nil)
		}
	}))
}

// UpgradeStatus returns the current cluster format and each server's format, which shows the servers that hold back an
// upgrade.
func (ro *Roster) UpgradeStatus() api.UpgradeStatus {
	status := api.UpgradeStatus{Latest: meta.Format, Inactive: []string{}}
	for status.Format = meta.Format; status.Format > 0 && !ro.peers.Understands(status.Format); {
		status.Format--
	}
	for _, s := range ro.host.Meta().Servers() {
		one := api.ServerFormat{Name: s.Name, Recorded: s.Format, Online: ro.peers.IsUp(s.ID)}
		if s.ID == ro.host.ServerID() {
			one.Name, one.Supported, one.Held = ro.host.Options.Name, meta.Format, ro.host.Options.HoldFormat
		} else {
			g := ro.peers.PeerInfo(s.ID)
			one.Supported, one.Held = g.Format(), g.MetaHeld != 0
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
func (ro *Roster) FinalizeUpgrade(done func(error)) {
	var blockers []string
	status := ro.UpgradeStatus()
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
	ro.raiseFormats(ro.host.Meta().Servers(), meta.Format, done)
}

// raiseFormats records a format for each of the servers that has a lower one.
func (ro *Roster) raiseFormats(servers []*meta.Server, format int, done func(error)) {
	servers = slices.DeleteFunc(servers, func(s *meta.Server) bool { return s.Format >= format })
	if len(servers) == 0 {
		ro.metaLog.ReadMeta(done) // The next status from this server must show the result.
		return
	}
	ro.proposeFormat(servers[0], format, func(err error) {
		if err != nil || ro.host.Ctx.Err() != nil {
			done(replica.ErrUnavailable)
			return
		}
		ro.host.Go(func() { ro.raiseFormats(servers[1:], format, done) })
	})
}
