package membership

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/loop"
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
func (ro *Roster) CheckRemoval(server uint64, force bool) *api.Error {
	return ro.host.Meta().CheckRemoval(server, ro.guard(force))
}

// Removing reports whether a removed server still has a vote in the meta group.
func (ro *Roster) Removing(s *meta.Server) bool { return s.Removed && votes(ro.metaLog, s.Member) }

// ambiguousFor is the period after a server is replaced during which a removal by name is ambiguous, because it may
// have been meant for the previous server with that name.
const ambiguousFor = time.Minute

// JustReplaced reports whether s is a live server that has recently replaced another server with the same name.
func (ro *Roster) JustReplaced(s *meta.Server) bool {
	predecessor := func(old *meta.Server) bool { return old.Removed && old.ID != s.ID && old.Name == s.Name }
	age := time.Duration(ro.host.Clock.Now() - s.Joined)
	return age.Abs() < ambiguousFor && ro.peers.IsUp(s.ID) && slices.ContainsFunc(ro.host.Meta().AllServers(), predecessor)
}

// Remove removes a server. Unless force is set, it refuses if a stream would lose its quorum. done gets nil once the
// server has no vote in the meta group, an *api.Error or replica.ErrUnavailable if nothing was changed, and
// replica.ErrUnknown otherwise.
func (ro *Roster) Remove(server uint64, force bool, done func(error)) {
	if ro.host.Meta() == nil || ro.host.Ctx.Err() != nil {
		done(replica.ErrUnavailable)
		return
	}
	ro.host.Go(func() {
		end := time.Now().Add(removalTimeout)
		err := ro.markRemoved(server, force)
		if err == nil {
			ro.host.Options.Logger.Info("Removing server", "server", ro.peers.PeerName(server), "forced", force)
			err = ro.awaitVoteRemoved(server, end)
		}
		done(err)
	})
}

func (ro *Roster) guard(force bool) *meta.RemovalGuard {
	g := &meta.RemovalGuard{AcceptLoss: force}
	for _, s := range ro.host.Meta().Servers() {
		if ro.peers.Live(s.ID) {
			g.Live = append(g.Live, s.ID)
		}
	}
	return g
}

// markRemoved commits the removal, one at a time, unless it would cause a loss of quorum. The meta group repeats that
// check when it applies the command.
func (ro *Roster) markRemoved(server uint64, force bool) error {
	select {
	case ro.removing <- struct{}{}:
		defer func() { <-ro.removing }()
	case <-ro.host.Ctx.Done():
		return replica.ErrUnavailable
	}
	if ro.wait(ro.metaLog.ReadMeta) != nil {
		return replica.ErrUnavailable
	}
	g := ro.guard(force)
	if err := ro.host.Meta().CheckRemoval(server, g); err != nil {
		return err
	}
	return ro.propose(&meta.RemoveServer{ID: server, Guard: g})
}

// awaitVoteRemoved waits until a removed server has durably lost its vote in the meta group. A membership change
// survives all restarts only once a later entry is committed (see replica.Status.ConfKept), so awaitVoteRemoved
// proposes the removal again to commit one.
func (ro *Roster) awaitVoteRemoved(server uint64, end time.Time) error {
	voteRemoved := func() bool {
		s := ro.host.Meta().Server(server)
		return s != nil && s.Removed && !votes(ro.metaLog, s.Member)
	}
	for time.Now().Before(end) {
		if voteRemoved() && ro.propose(&meta.RemoveServer{ID: server}) == nil && voteRemoved() {
			return nil
		}
		if !loop.Sleep(ro.host.Ctx, removalPoll) {
			return replica.ErrUnknown
		}
	}
	return replica.ErrUnknown
}

func (ro *Roster) propose(c *meta.RemoveServer) error {
	return ro.wait(func(done func(error)) {
		ro.metaLog.ProposeMeta(meta.Encode(meta.KindRemoveServer, c), meta.Outcome(done))
	})
}

// wait starts an asynchronous call and returns its outcome, or replica.ErrUnknown if this server stops first.
func (ro *Roster) wait(call func(done func(error))) error {
	err := loop.Await(ro.host.Ctx, call)
	if errors.Is(err, context.Canceled) {
		return errors.Join(replica.ErrUnknown, err)
	}
	return err
}

// dependents lists the streams that need the removed server s for a quorum.
func (ro *Roster) dependents(s *meta.Server) []*meta.Stream {
	m := ro.host.Meta()
	absent := ro.absence.servers(time.Now())
	return m.Dependents(s.ID, func(server uint64) bool { return !absent[server] })
}

// readmits reports whether a removed server may connect again. A replaced server may, because it can become a member
// again; see settleReturns. Any other server may only while a stream on disk needs it for a quorum, so that the replica
// can be moved off it. In-memory streams do not count, because they are reset to empty once the removed server has
// disconnected.
func (ro *Roster) readmits(s *meta.Server) bool {
	if planted.ReplacedRefused.On() && len(ro.host.Meta().Named(s.Name)) > 0 {
		return false
	}
	return s.Replaced || slices.ContainsFunc(ro.dependents(s), func(a *meta.Stream) bool { return a.Config.Storage != api.MemoryStorage })
}
