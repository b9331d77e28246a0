package cluster

import (
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/placer"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// This file implements operator-requested moves: moving one replica, evacuating a server, and canceling a move.

// withTags returns a copy of a stream's record whose placement rules also require the given server tags.
func withTags(a *meta.Stream, tags []string) *meta.Stream {
	if len(tags) == 0 {
		return a
	}
	more, place := *a, api.Placement{}
	if a.Config.Placement != nil {
		place = *a.Config.Placement
	}
	place.Tags = slices.Concat(place.Tags, tags)
	more.Config.Placement = &place
	return &more
}

// Evacuate starts moving a server's stream replicas to other servers, a few at a time, and returns immediately. A
// replica that cannot be placed elsewhere stays.
func (c *Cluster) Evacuate(server uint64) {
	on := func(a *meta.Stream) bool {
		return a != nil && !a.GivenUp && slices.ContainsFunc(a.Replicas, func(r meta.Replica) bool { return r.Server == server })
	}
	all := slices.DeleteFunc(c.Meta().Streams(""), func(a *meta.Stream) bool { return !on(a) })
	name := c.PeerName(server)
	c.opts.Logger.Info("Evacuating server", "server", name, "streams", len(all))
	c.Go(func() {
		left := 0
		for _, a := range all {
			if !c.placer.AwaitMoves() {
				return
			}
			s := c.Stream(a.Account, a.Config.Name)
			if s == nil || !on(s.Assignment()) {
				continue
			}
			err := loop.Await(c.Ctx, func(done func(error)) { s.RemovePeer(name, nil, done) })
			if c.Ctx.Err() != nil {
				return
			}
			if err != nil {
				left++
				c.opts.Logger.Warn("Cannot move stream off the evacuated server", "server", name, "account", a.Account, "stream", a.Config.Name, "error", err)
			}
		}
		c.opts.Logger.Info("Finished scheduling the stream moves off the evacuated server", "server", name, "streams", len(all), "failed", left)
	})
}

// RemovePeer moves the stream's replica from a server to another that satisfies the stream's placement and has all the
// given tags. done is called once the meta group has recorded the move; the data then moves in the background.
func (s *Stream) RemovePeer(server string, tags []string, done func(error)) {
	a := s.Assignment()
	i := slices.IndexFunc(a.Replicas, func(r meta.Replica) bool { return s.c.PeerName(r.Server) == server })
	if i < 0 {
		done(api.ErrPeerNotMember)
		return
	}
	if lost := placer.ReplicaToMove(s.c.Meta(), a, nil); lost != 0 && lost != a.Replicas[i].ID {
		// Another replica is on a removed server and must be replaced first. Moving a healthy one first would leave a
		// two-member group that depends on a single server.
		refusal := *api.ErrPeerRemap
		refusal.Description += ": the replica of a removed server must be replaced first"
		done(&refusal)
		return
	}
	to := s.c.placer.Replacement(withTags(a, tags), a.Replicas[i].Server)
	if to == 0 {
		done(api.ErrPeerRemap)
		return
	}
	s.c.placer.MoveReplica(a, a.Replicas[i].ID, to, false, done)
}

// MoveReplica moves the stream's replica from one server to another, which must satisfy the placement rules. done is
// called once the meta group has recorded the move; the data then moves in the background.
func (s *Stream) MoveReplica(from, to uint64, done func(error)) {
	a := s.c.Meta().Stream(s.key)
	if a == nil {
		done(api.ErrStreamNotFound)
		return
	}
	switch r, ok := a.On(from); {
	case !ok:
		done(api.ErrPeerNotMember)
	case a.Plan != nil:
		done(api.ErrMoveInProgress)
	case !slices.Contains(s.c.placer.Replacements(a, from), to):
		refusal := *api.ErrPeerRemap
		refusal.Description += fmt.Sprintf(": server %s is offline, already has a replica, or does not satisfy the placement rules", s.c.PeerName(to))
		done(&refusal)
	default:
		s.c.placer.MoveReplica(a, r.ID, to, false, done)
	}
}

// UniqueTag returns the prefix that marks a server tag as the name of the server's zone, or "" if none is configured.
func (c *Cluster) UniqueTag() string { return c.placer.Rules(nil).UniqueTag }

// CancelMove cancels a replica move in progress, so that the replicas stay on their original servers. done is called
// once the meta group has recorded or refused the cancellation.
func (s *Stream) CancelMove(done func(error)) {
	s.c.ReadMeta(func(err error) {
		a := s.Assignment()
		if err == nil { // The move may have just been decided through another server.
			a = s.c.Meta().Stream(meta.Key{Account: a.Account, Name: a.Config.Name})
		}
		switch {
		case err != nil:
			done(ErrUnavailable) // Nothing was proposed.
		case a == nil:
			done(api.ErrStreamNotFound)
		case !a.Moving():
			done(api.ErrMoveNotInProgress)
		default:
			s.c.ProposeMeta(meta.Encode(meta.KindCancelPlan, &meta.CancelPlan{
				Account: a.Account, Name: a.Config.Name, Group: a.Group, Epoch: a.Plan.Epoch, Asked: true,
			}), meta.Outcome(done))
		}
	})
}
