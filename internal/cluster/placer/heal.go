package placer

import (
	"cmp"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
)

// How a cluster gets back to as many replicas as were asked for, and its leaders to where they were.
const (
	// MovesMax bounds how many streams move their replicas at a time.
	MovesMax = 8
	// moveSlotFor is how long one move counts against MovesMax. A move can be stuck for reasons that the meta leader
	// cannot see, such as a damaged source or a full destination. Package transfer bounds the transfers themselves.
	moveSlotFor = time.Minute
	// A lead goes back when the server it belongs to has been back, and this one has led, for this long; one
	// at a time.
	balanceAfter = time.Minute
	balanceEvery = time.Second
)

// healer is what the plan loop remembers of servers that are out of reach. A new leader of the meta
// group starts counting again: another server may have seen the absent one meanwhile.
type healer struct {
	absent   map[uint64]time.Time // since when
	balanced time.Time            // when the last lead was given back
	moves    map[planID]time.Time // when each plan was first seen
	backlog  bool                 // streams wait for a free move slot
}

// planID identifies one plan of one group.
type planID struct{ group, epoch uint64 }

// canMove reports whether a stream has a reachable quorum, without which its membership cannot change.
func canMove(s *meta.Stream, up func(server uint64) bool) bool {
	reachable := 0
	for _, r := range s.Replicas {
		if up(r.Server) && !slices.Contains(s.Lost, r.ID) {
			reachable++
		}
	}
	return 2*reachable > len(s.Replicas)
}

// holdsSlot reports whether a stream's plan counts against MovesMax. It counts only while it can make progress, so that
// stuck plans never block the rebuilding of other streams. holdsSlot also adds the plan to seen.
func (h *healer) holdsSlot(s *meta.Stream, up func(server uint64) bool, seen map[planID]time.Time, now time.Time) bool {
	id := planID{s.Group, s.Plan.Epoch}
	began, ok := h.moves[id]
	if !ok {
		began = now
	}
	seen[id] = began
	waits := func(r meta.Replica) bool { return !up(r.Server) && !slices.Contains(s.Plan.Remove, r.ID) }
	return now.Sub(began) < moveSlotFor && canMove(s, up) && !slices.ContainsFunc(s.Plan.Add, waits)
}

// heal moves replicas off servers that were removed, or have been unreachable or not keeping up for too long, where this
// server leads the meta group. A stream whose other servers all have a replica already keeps its place
// for the next server that joins.
func (pl *Placer) heal(now time.Time) {
	if !pl.groups.MetaStatus().Leading {
		pl.healer.absent, pl.healer.moves, pl.healer.backlog = nil, nil, false
		return
	}
	m := pl.host.Meta()
	gone := pl.healer.gone(unevacuated(m, pl.opts.KeepsUp), pl.opts.KeepsUp, pl.opts.ReplaceAfter, now)
	away := func(id uint64) bool {
		server := m.Server(id)
		return server != nil && server.Removed || gone[id]
	}
	returned := func(r meta.Replica) bool {
		server := m.Server(r.Server)
		return server != nil && server.Replaced && pl.peers.Reachable(r.Server)
	}
	moving, moves := 0, make(map[planID]time.Time)
	var due []*meta.Stream
	for _, s := range m.Streams("") {
		switch {
		case s.GivenUp:
		case slices.ContainsFunc(s.Members(), returned): // The server has returned and may be readmitted.
		case s.Plan != nil:
			if pl.healer.holdsSlot(s, pl.opts.KeepsUp, moves, now) {
				moving++
			}
			if member := neverComes(s, away); member != 0 {
				pl.redirect(s, member)
			}
		case s.Config.Storage != api.MemoryStorage && !canMove(s, pl.opts.KeepsUp): // A memory stream needs the plan in order to restart empty.
		case ReplicaToMove(m, s, gone) != 0 || Missing(s) > 0:
			due = append(due, s)
		}
	}
	pl.healer.moves, pl.healer.backlog = moves, false
	for _, s := range due {
		if moving >= MovesMax {
			pl.healer.backlog = true
			return
		}
		if pl.healStream(s, ReplicaToMove(m, s, gone)) {
			moving++
		}
	}
}

// healStream has one replica moved, or those made that are missing, all at once: two replicas tolerate no loss
// either, and stop when one of them does. It reports whether there is room for it. The next round looks again.
func (pl *Placer) healStream(s *meta.Stream, move uint64) bool {
	if move != 0 {
		to := pl.Replacement(s, s.ServerOf(move))
		if to != 0 {
			pl.MoveReplica(s, move, to, pl.isAbsent(s, move), func(error) {})
		}
		return to != 0
	}
	free := pl.Free(s, 0)
	if len(free) < Missing(s) {
		return false
	}
	pl.groups.ProposeMeta(meta.Encode(meta.KindChangeReplicas, &meta.ChangeReplicas{
		Account: s.Account, Name: s.Config.Name, Group: s.Group, Add: free[:Missing(s)],
	}), meta.Outcome(func(error) {}))
	return true
}

// neverComes is the raft id of a replica that a plan is to end with, on a server that was removed or is gone, or 0. The plan may wait for it
// forever: also for one that there was before, since the plan before this one may have come to the change that removed it.
func neverComes(s *meta.Stream, away func(server uint64) bool) uint64 {
	for _, r := range s.Members() {
		if away(r.Server) && !slices.Contains(s.Plan.Remove, r.ID) {
			return r.ID
		}
	}
	return 0
}

// redirect has a plan put a replica on another server than the one that is gone, as soon as there is one. If none is free, a server
// that the stream was to leave will do: it would not become free before the plan has ended.
func (pl *Placer) redirect(s *meta.Stream, member uint64) {
	c := &meta.ChangeReplicas{Account: s.Account, Name: s.Config.Name, Group: s.Group, Remove: []uint64{member}, Instead: s.Plan.Epoch}
	switch to, leaving := pl.Replacement(s, s.ServerOf(member)), pl.mayStay(s); {
	case to != 0:
		c.Add = []uint64{to}
	case leaving.ID == 0:
		return
	case slices.Contains(s.Lost, leaving.ID):
		c.Add = []uint64{leaving.Server}
	default:
		c.Stay = leaving.ID
	}
	pl.groups.ProposeMeta(meta.Encode(meta.KindChangeReplicas, c), meta.Outcome(func(error) {}))
}

// mayStay finds a replica that the plan removes from a server which suits the stream, if there is one.
func (pl *Placer) mayStay(s *meta.Stream) meta.Replica {
	for _, server := range pl.host.Meta().Servers() {
		suits := pl.opts.KeepsUp(server.ID) && pl.Rules(&s.Config).Matches(server.Tags) // !jetstream only bars new replicas.
		if r, ok := s.On(server.ID); ok && suits && slices.Contains(s.Plan.Remove, r.ID) {
			return r
		}
	}
	return meta.Replica{}
}

// Missing returns how many replicas a stream lacks, for example after its cluster was recovered from one server.
func Missing(s *meta.Stream) int { return max(0, s.Config.Replicas-len(s.Replicas)) }

// isAbsent reports whether a replica's server belongs to the cluster still.
func (pl *Placer) isAbsent(s *meta.Stream, member uint64) bool {
	i := slices.IndexFunc(s.Replicas, func(r meta.Replica) bool { return r.ID == member })
	server := pl.host.Meta().Server(s.Replicas[i].Server)
	return server != nil && !server.Removed
}

// unevacuated returns the servers that are up or still have a replica. An unreachable server whose replicas were rebuilt
// is a past failure, and says nothing about whether this server is cut off now.
func unevacuated(m *meta.Machine, up func(server uint64) bool) []*meta.Server {
	servers := slices.Clone(m.Servers())
	if !slices.ContainsFunc(servers, func(s *meta.Server) bool { return !up(s.ID) }) {
		return servers
	}
	used := make(map[uint64]bool)
	for _, s := range m.Streams("") {
		for _, r := range s.Members() {
			used[r.Server] = true
		}
	}
	return slices.DeleteFunc(servers, func(s *meta.Server) bool { return !up(s.ID) && !used[s.ID] })
}

// gone returns the servers that have been out of reach long enough for their replicas to be replaced. With
// fewer than two of three servers there, it is more likely that this one is cut off.
func (h *healer) gone(all []*meta.Server, up func(server uint64) bool, after time.Duration, now time.Time) map[uint64]bool {
	if after <= 0 {
		return nil
	}
	if h.absent == nil {
		h.absent = make(map[uint64]time.Time)
	}
	gone := map[uint64]bool{}
	absent := 0
	for _, s := range all {
		if up(s.ID) {
			delete(h.absent, s.ID)
			continue
		}
		absent++
		since, known := h.absent[s.ID]
		if !known {
			h.absent[s.ID] = now
			continue
		}
		if now.Sub(since) >= after {
			gone[s.ID] = true
		}
	}
	if 3*(len(all)-absent) < 2*len(all) {
		return nil
	}
	return gone
}

// ReplicaToMove returns the Raft id of a replica whose server was removed or is gone, or 0. A stream's only replica is
// not moved off an unreachable server, because no other server has its data.
func ReplicaToMove(m *meta.Machine, s *meta.Stream, gone map[uint64]bool) uint64 {
	for _, r := range s.Replicas {
		server := m.Server(r.Server)
		if server != nil && server.Removed || gone[r.Server] && len(s.Replicas) > 1 {
			return r.ID
		}
	}
	return 0
}

// balance gives one lead back that came to this server because another one was away. Each stream has
// a server that is to lead it, the first of its replicas, and those are spread evenly when streams are
// created. What an operator moved stays: the server that was to lead was there all the time.
func (pl *Placer) balance(now time.Time) {
	if now.Sub(pl.healer.balanced) < balanceEvery {
		return
	}
	for _, s := range pl.groups.Streams() {
		if to := pl.rightful(s, now, cmp.Or(pl.opts.BalanceAfter, balanceAfter)); to != 0 {
			pl.healer.balanced = now
			a := s.Assignment()
			pl.host.Options.Logger.Debug("Transferring leadership to the preferred server", "account", a.Account, "stream", a.Config.Name, "server", pl.peers.PeerName(a.ServerOf(to)))
			s.Transfer(to)
			return
		}
	}
}

// rightful is the member that is to lead in the place of this one, 0 if there is none, or not yet.
func (pl *Placer) rightful(s Stream, now time.Time, after time.Duration) uint64 {
	a, st := s.Assignment(), s.Status()
	if !st.Leading || a.Plan != nil || len(a.Replicas) < 2 || a.Replicas[0].ID == st.Leader || s.Purging() {
		return 0
	}
	first, led := a.Replicas[0], s.LeaderSince()
	back := pl.peers.PeerInfo(first.Server).Since
	if !pl.peers.Reachable(first.Server) || !back.After(led) || now.Sub(back) < after || now.Sub(led) < after {
		return 0
	}
	i := slices.IndexFunc(st.Members, func(m replica.Member) bool { return m.ID == first.ID })
	if i < 0 || st.Members[i].Learner || !st.CanTakeOver(first.ID) || !s.CanLead(first.ID) || pl.opts.DiskFull(first.Server) {
		return 0
	}
	return first.ID
}
