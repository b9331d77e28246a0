package cluster

import (
	"errors"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/planted"
)

// Removing a server takes three steps; see docs/dev/adr/0021-membership-and-placement.md:
//
//  1. A meta group command checks for a loss of quorum and marks the server as removed.
//  2. The meta group's leader removes the server from the voters.
//  3. Another entry is committed after that membership change.
//
// Without the third step, a restart could undo the loss of the vote, so the caller gets its reply only after that step.
// The server's replicas are rebuilt in the background from the remaining replicas. The first step has checked that
// those form a quorum.
const (
	removalTimeout = 8 * time.Second // below forward.ReplyTimeout
	removalPoll    = 10 * time.Millisecond
)

// CheckRemoval returns the error with which the server's removal would be refused, or nil. It consults only this
// server's copy of the meta group state.
func (c *Cluster) CheckRemoval(server uint64, force bool) *api.Error {
	return c.Meta().CheckRemoval(server, c.placer.guard(force))
}

// Removing reports whether a removed server still has a vote in the meta group.
func (c *Cluster) Removing(s *meta.Server) bool { return s.Removed && c.placer.votes(s.Member) }

// ambiguousFor is the period after a server is replaced during which a removal by name is ambiguous, because it may
// have been meant for the previous server with that name.
const ambiguousFor = time.Minute

// JustReplaced reports whether s is a live server that has recently replaced another server with the same name.
func (c *Cluster) JustReplaced(s *meta.Server) bool {
	predecessor := func(old *meta.Server) bool { return old.Removed && old.ID != s.ID && old.Name == s.Name }
	age := time.Duration(c.clock.now() - s.Joined)
	return age.Abs() < ambiguousFor && c.isUp(s.ID) && slices.ContainsFunc(c.Meta().AllServers(), predecessor)
}

// Remove removes a server. Unless force is set, it refuses if a stream would lose its quorum. done gets nil once the
// server may be turned off, an *api.Error or ErrUnavailable if nothing was changed, and ErrUnknown otherwise.
func (c *Cluster) Remove(server uint64, force bool, done func(error)) {
	if c.Meta() == nil || c.ctx.Err() != nil {
		done(ErrUnavailable)
		return
	}
	c.wg.Go(func() {
		end := time.Now().Add(removalTimeout)
		err := c.placer.markRemoved(server, force)
		if err == nil {
			c.opts.Logger.Info("Removing server", "server", c.PeerName(server), "forced", force)
			err = c.placer.awaitVoteRemoved(server, end)
		}
		done(err)
	})
}

// GuardsRemovals reports whether the given server's build checks for a loss of quorum before it removes a server.
func (c *Cluster) GuardsRemovals(server uint64) bool { return !c.lacks(server, meta.FormatMembership) }

// RemoveThrough removes a server by way of a peer that runs an older build. That peer does not check for a loss of
// quorum, so RemoveThrough checks first, and calls refused if the check fails. Otherwise it calls delegate to forward
// the removal to the peer. Other removals wait until delegate calls end.
func (c *Cluster) RemoveThrough(server uint64, delegate func(end func(error)), refused func(error)) {
	if c.ctx.Err() != nil {
		refused(ErrUnavailable)
		return
	}
	c.wg.Go(func() {
		if err := c.placer.guarded(server, false, func(*meta.RemovalGuard) error { return c.placer.wait(delegate) }); err != nil {
			refused(err)
		}
	})
}

func (pl *placer) guard(force bool) *meta.RemovalGuard {
	g := &meta.RemovalGuard{AcceptLoss: force}
	for _, s := range pl.host.Meta().Servers() {
		if pl.live(s.ID) {
			g.Live = append(g.Live, s.ID)
		}
	}
	return g
}

// live reports whether a server is this one, or is connected and responding.
func (pl *placer) live(server uint64) bool {
	return server == pl.host.id.server || pl.peers.responsive(server)
}

// markRemoved commits the removal.
func (pl *placer) markRemoved(server uint64, force bool) error {
	return pl.guarded(server, force, func(g *meta.RemovalGuard) error {
		if !pl.peers.Understands(meta.FormatMembership) {
			g = nil
		}
		return pl.propose(&meta.RemoveServer{ID: server, Guard: g})
	})
}

// guarded calls remove if removing the server would not cause a loss of quorum. It handles one removal at a time. From
// cluster format meta.FormatMembership on, the removal command carries a meta.RemovalGuard, and the meta group repeats
// the check when it applies the command. In older formats this is the only check.
func (pl *placer) guarded(server uint64, force bool, remove func(*meta.RemovalGuard) error) error {
	select {
	case pl.removing <- struct{}{}:
		defer func() { <-pl.removing }()
	case <-pl.host.ctx.Done():
		return ErrUnavailable
	}
	if pl.wait(pl.registry.ReadMeta) != nil {
		return ErrUnavailable
	}
	g := pl.guard(force)
	if err := pl.host.Meta().CheckRemoval(server, g); err != nil {
		return err
	}
	return remove(g)
}

// awaitVoteRemoved waits until a removed server has durably lost its vote in the meta group. A membership change
// survives all restarts only once a later entry is committed (see replica.Status.ConfKept), so awaitVoteRemoved
// proposes the removal again to commit one.
func (pl *placer) awaitVoteRemoved(server uint64, end time.Time) error {
	voteRemoved := func() bool {
		s := pl.host.Meta().Server(server)
		return s != nil && s.Removed && !pl.votes(s.Member)
	}
	for time.Now().Before(end) {
		if voteRemoved() && pl.propose(&meta.RemoveServer{ID: server}) == nil && voteRemoved() {
			return nil
		}
		select {
		case <-time.After(removalPoll):
		case <-pl.host.ctx.Done():
			return ErrUnknown
		}
	}
	return ErrUnknown
}

func (pl *placer) votes(member uint64) bool {
	conf := pl.registry.metaGroup.status().Conf
	return slices.Contains(conf.GetVoters(), member) || slices.Contains(conf.GetVotersOutgoing(), member)
}

func (pl *placer) propose(c *meta.RemoveServer) error {
	return pl.wait(func(done func(error)) {
		pl.registry.ProposeMeta(meta.Encode(meta.KindRemoveServer, c), metaOutcome(done))
	})
}

// wait starts an asynchronous call and returns its outcome, or ErrUnknown if this server stops first.
func (pl *placer) wait(call func(done func(error))) error {
	outcome := make(chan error, 1)
	call(func(err error) { outcome <- err })
	select {
	case err := <-outcome:
		return err
	case <-pl.host.ctx.Done():
		return errors.Join(ErrUnknown, pl.host.ctx.Err())
	}
}

// dependents lists the streams that need the removed server s for a quorum.
func (pl *placer) dependents(s *meta.Server) []*meta.Stream {
	m := pl.host.Meta()
	absent := pl.absence.servers(time.Now())
	return m.Dependents(s.ID, func(server uint64) bool { return !absent[server] })
}

// readmits reports whether a removed server may connect again. A replaced server may, because it can get its place
// back; see settleReturns. Any other may if a stream on disk needs it for a quorum, so that the stream can be moved off
// it. In-memory streams do not count, because they are reset to empty once the removed server has disconnected.
func (pl *placer) readmits(s *meta.Server) bool {
	if planted.ReplacedRefused.On() && len(pl.host.Meta().Named(s.Name)) > 0 {
		return false
	}
	return s.Replaced || slices.ContainsFunc(pl.dependents(s), func(a *meta.Stream) bool { return a.Config.Storage != api.MemoryStorage })
}

// transferIfRemoved transfers the leadership of streams away from this server once it is removed from the cluster. Only
// a stream's leader can move its replicas, and a removed server no longer receives the meta group's instructions to do
// so.
func (pl *placer) transferIfRemoved() {
	m := pl.host.Meta()
	if self := m.Server(pl.host.id.server); self == nil || !self.Removed || self.Replaced {
		pl.claimFromRemoved()
		return
	}
	for _, s := range pl.registry.Streams() {
		r := s.rep.Load()
		if r == nil || !r.Status().Leading {
			continue
		}
		st := r.Status()
		for _, id := range st.Conf.GetVoters() {
			if to := m.Server(s.server(id)); to != nil && !to.Removed && pl.live(to.ID) && st.CaughtUp(id) && !s.stateless.has(id) {
				s.shard.Call(func() { r.Transfer(id) })
				break
			}
		}
	}
}

// claimEvery is the interval between attempts to take leadership from a removed server. It is long because a failed
// transfer blocks writes until it times out.
const claimEvery = 5 * time.Second

// claimFromRemoved requests the leadership of streams that a removed server still leads, which happens if that server
// runs an earlier version or has not learned of its removal. Only the first live replica of each stream makes the
// request.
func (pl *placer) claimFromRemoved() {
	if time.Since(pl.claimed) < claimEvery {
		return
	}
	m := pl.host.Meta()
	removed := func(server uint64) bool { s := m.Server(server); return s != nil && s.Removed && !s.Replaced }
	if !slices.ContainsFunc(pl.peers.PeerIDs(), removed) {
		return
	}
	pl.claimed = time.Now()
	for _, s := range pl.registry.Streams() {
		r := s.rep.Load()
		if r == nil || r.LogOnly() || !removed(s.server(r.Status().Leader)) {
			continue
		}
		replicas := s.Assignment().Replicas
		first := slices.IndexFunc(replicas, func(r meta.Replica) bool { return !removed(r.Server) && pl.live(r.Server) })
		if first >= 0 && replicas[first].ID == r.ID() {
			s.shard.Call(r.Claim)
		}
	}
}
