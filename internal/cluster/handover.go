package cluster

import (
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/progress"
)

// yieldLeadership transfers each group that this server leads to a voter that is demonstrably better off.
func (c *Cluster) yieldLeadership(v *progress.View) {
	sidelined := v.Own.Sidelined && !v.Recovering
	if !sidelined && len(v.Cut) == 0 && v.RemoteSince.IsZero() {
		return
	}
	for _, g := range c.groups() {
		r := g.rep.Load()
		if r == nil || r.Status().Leader != r.ID() {
			continue
		}
		rerouted := g.since.Get().Before(v.RemoteSince) // Otherwise an operator may have chosen this distant leader.
		better := g.successors(func(server uint64) bool {
			return sidelined || len(v.Cut) > 0 && v.BetterConnected(server) || rerouted && v.CommitsSooner(server, routed{g}.Servers())
		})
		if len(better) > 0 {
			g.shard.Call(func() { r.Yield(better) })
		}
	}
}

// electable implements replica.Config.Electable.
func (g *group) electable(member uint64) bool {
	return slices.Contains(g.successors(func(uint64) bool { return true }), member)
}

// successors returns the nearest voters on better servers that would win an election and keep the leadership.
func (g *group) successors(better func(server uint64) bool) []uint64 {
	st, v := g.status(), g.c.view()
	wins := func(member uint64, canVote func(server uint64) bool) bool {
		to := g.server(member)
		_, known := v.Peers[to]
		votes := func(voter uint64) bool {
			server := g.server(voter)
			return canVote(server) && (!known || v.Reaches(to, server))
		}
		outgoing := st.Conf.GetVotersOutgoing()
		return progress.Majority(st.Conf.GetVoters(), votes) && (len(outgoing) == 0 || progress.Majority(outgoing, votes)) && votes(member)
	}
	running := func(server uint64) bool { return !v.Of(server).Fault.Halts() }
	var candidates []uint64
	for _, id := range st.Conf.GetVoters() {
		if id != st.Leader && better(g.server(id)) && st.CanTakeOver(id) && g.mayLead(id) && wins(id, running) {
			candidates = append(candidates, id)
		}
	}
	// Votes need an fsync, so a transfer among stalled disks would replace a leader that still serves reads and renews
	// leases with none. This is checked last, so that the order in which the proofs arrive does not pick the successor.
	return slices.DeleteFunc(g.nearest(candidates), func(id uint64) bool { return !wins(id, g.c.vitals.justSynced) })
}

// mayLead reports whether a member would keep the group's leadership if this server transferred it there.
func (g *group) mayLead(member uint64) bool {
	server := g.server(member)
	return !g.stateless.has(member) && !g.c.full.has(server) && g.c.view().MayLead(server)
}

// nearest returns the members without those that are clearly farther from the group than another of them.
func (g *group) nearest(members []uint64) []uint64 {
	if len(members) < 2 {
		return members
	}
	v, servers := g.c.view(), routed{g}.Servers()
	return slices.DeleteFunc(slices.Clone(members), func(id uint64) bool {
		return slices.ContainsFunc(members, func(other uint64) bool { return v.Nearer(g.server(other), g.server(id), servers) })
	})
}
