package placer

import (
	"reflect"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/placement"
)

// Rules returns the placement rules of a stream. If cfg is nil, it returns the cluster-wide rules.
func (pl *Placer) Rules(cfg *api.StreamConfig) (r placement.Rules) {
	if route := pl.host.Options.Route; route != nil {
		r.UniqueTag = route.UniqueTag
	}
	if cfg != nil && cfg.Placement != nil {
		r.Tags = cfg.Placement.Tags
	}
	return r
}

// describe returns what placement needs to know of some servers, in the same order.
func (pl *Placer) describe(ids ...uint64) []placement.Server {
	all := make([]placement.Server, len(ids))
	for i, id := range ids {
		if s := pl.host.Meta().Server(id); s != nil {
			all[i] = placement.Server{Tags: s.Tags, Online: !s.Removed && pl.opts.KeepsUp(id)}
		}
	}
	return all
}

// pick returns the servers at the indexes.
func pick(servers []uint64, indexes []int) (picked []uint64) {
	for _, i := range indexes {
		picked = append(picked, servers[i])
	}
	return picked
}

// Place chooses the servers of a new stream. The first of them will lead. Offline servers are used only if the live ones
// do not suffice, and only for a minority of the replicas; they create their replicas when they return.
func (pl *Placer) Place(cfg *api.StreamConfig, not []uint64) ([]uint64, error) {
	if !pl.host.Clustered() {
		if cfg.Replicas > 1 {
			return nil, api.ErrReplicasNotSupported
		}
		return []uint64{pl.host.ServerID()}, nil
	}
	n, all := max(1, cfg.Replicas), pl.eligible(cfg, not)
	servers := pl.describe(all...)
	order := pl.Rules(cfg).Pick(servers, nil)
	if len(order) < n || !servers[order[n/2]].Online { // Online servers come first.
		return nil, pl.NoPeers(cfg)
	}
	return pick(all, order[:n]), nil
}

// SameServers replaces Place for a request that repeats the creation of the existing stream a. Such a request must
// succeed even if the stream could not be placed now.
func SameServers(a *meta.Stream, cfg *api.StreamConfig) (servers []uint64, err error) {
	if !api.ConfigEqual(&a.Config, cfg) {
		return nil, api.ErrStreamNameExists
	}
	for _, r := range a.Replicas {
		servers = append(servers, r.Server)
	}
	return servers, nil
}

// eligible lists the servers that may get a replica of a stream, zones aside, the least loaded first.
func (pl *Placer) eligible(cfg *api.StreamConfig, not []uint64) (fit []uint64) {
	m := pl.host.Meta()
	if m == nil || pl.Elsewhere(cfg.Placement) {
		return nil
	}
	load, rules := m.Load(), pl.Rules(cfg)
	for _, s := range m.Servers() {
		if !slices.Contains(not, s.ID) && rules.Accepts(s.Tags) {
			fit = append(fit, s.ID)
		}
	}
	slices.SortStableFunc(fit, func(a, b uint64) int { return load[a] - load[b] })
	return fit
}

// candidates is eligible without the servers that are offline or not keeping up.
func (pl *Placer) candidates(cfg *api.StreamConfig, not []uint64) []uint64 {
	return slices.DeleteFunc(pl.eligible(cfg, not), func(id uint64) bool { return !pl.opts.KeepsUp(id) })
}

// Elsewhere reports whether the placement names another cluster.
func (pl *Placer) Elsewhere(p *api.Placement) bool {
	return p != nil && p.Cluster != "" && p.Cluster != pl.host.Name()
}

// NoPeers returns the error for a stream that has too few eligible servers. It says why the others are ineligible.
func (pl *Placer) NoPeers(cfg *api.StreamConfig) *api.Error {
	text := []string{"no suitable peers for placement"}
	if m := pl.host.Meta(); m != nil && !pl.Elsewhere(cfg.Placement) {
		var all []uint64
		for _, s := range m.Servers() {
			all = append(all, s.ID)
		}
		text = append(text, pl.Rules(cfg).Obstacles(pl.describe(all...), cfg.Replicas)...)
	}
	return api.ErrNoPeers.With(strings.Join(text, ", "))
}

// Rearrange fills in the replicas that an update of a stream removes, and the servers that may get new replicas. It
// excludes the servers in not.
func (pl *Placer) Rearrange(u *meta.UpdateStream, a *meta.Stream, not []uint64) {
	u.Leave = pl.misplaced(a, &u.Config)
	if len(u.Leave) == 0 {
		u.Leave = pl.surplus(a, &u.Config, u.Keep)
	}
	if a.Plan != nil && u.Config.Replicas > a.Config.Replicas && pl.Rules(&u.Config).Strict() {
		// Scaling up keeps replicas that were about to leave. One that is being moved may share its successor's zone.
		u.Leave = append(u.Leave, pl.superseded(a)...)
	}
	u.Servers = pl.Additions(a, &u.Config, not, func(r meta.Replica) bool { return !slices.Contains(u.Leave, r.ID) })
}

// Added returns the servers that get a new replica if an update from Rearrange is applied to the stream a.
func Added(u *meta.UpdateStream, a *meta.Stream) []uint64 {
	more := u.Config.Replicas
	for _, r := range a.Members() {
		if !slices.Contains(u.Leave, r.ID) && !slices.Contains(a.Lost, r.ID) {
			more--
		}
	}
	return u.Servers[:min(max(0, more), len(u.Servers))]
}

// superseded lists the replicas that a plan removes from zones in which another one stays.
func (pl *Placer) superseded(a *meta.Stream) []uint64 {
	zone := func(member uint64) string { return pl.Rules(nil).Zone(pl.describe(a.ServerOf(member))[0].Tags) }
	return slices.DeleteFunc(slices.Clone(a.Plan.Remove), func(id uint64) bool {
		return !slices.ContainsFunc(a.Target(), func(stays uint64) bool { return zone(stays) == zone(id) })
	})
}

// misplaced lists the replicas of a stream whose servers do not match its placement tags: all of them if the placement
// has changed, otherwise those that are leaving already.
func (pl *Placer) misplaced(a *meta.Stream, cfg *api.StreamConfig) (ids []uint64) {
	m := pl.host.Meta()
	if m == nil || cfg.Placement == nil {
		return nil
	}
	changed := !reflect.DeepEqual(a.Config.Placement, cfg.Placement)
	for _, r := range a.Members() {
		if s := m.Server(r.Server); s == nil || pl.Rules(cfg).Matches(s.Tags) {
			continue
		}
		if changed || a.Plan != nil && slices.Contains(a.Plan.Remove, r.ID) {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// surplus lists the replicas that a stream drops when it is scaled down. It keeps the leader, and then live replicas in
// as many zones as possible.
func (pl *Placer) surplus(a *meta.Stream, cfg *api.StreamConfig, leader uint64) (ids []uint64) {
	members := slices.DeleteFunc(slices.Clone(a.Members()), func(r meta.Replica) bool { return slices.Contains(a.Lost, r.ID) })
	if cfg.Replicas >= a.Config.Replicas || cfg.Replicas >= len(members) {
		return nil
	}
	target := a.Target()
	rank := func(r meta.Replica) int {
		switch {
		case r.ID == leader:
			return 0
		case !slices.Contains(target, r.ID), placement.HasTag(pl.describe(r.Server)[0].Tags, placement.ExcludeTag):
			return 2
		}
		return 1
	}
	slices.SortStableFunc(members, func(a, b meta.Replica) int { return rank(a) - rank(b) })
	var servers []uint64
	for _, r := range members {
		servers = append(servers, r.Server)
	}
	for _, i := range pl.Rules(cfg).Rank(pl.describe(servers...))[max(1, cfg.Replicas):] {
		ids = append(ids, members[i].ID)
	}
	return ids
}

// occupied lists the servers with a replica of the stream, and those of them whose zone is taken by one that stays.
func (pl *Placer) occupied(a *meta.Stream, stays func(meta.Replica) bool) (all, staying []uint64) {
	for _, r := range a.Members() {
		all = append(all, r.Server)
		if s := pl.host.Meta().Server(r.Server); s != nil && !s.Removed && stays(r) && !slices.Contains(staying, r.Server) {
			staying = append(staying, r.Server)
		}
	}
	return all, staying
}

// Additions lists the live servers that may get further replicas of a stream, best first. Every prefix of the list
// satisfies the placement rules.
func (pl *Placer) Additions(a *meta.Stream, cfg *api.StreamConfig, not []uint64, stays func(meta.Replica) bool) []uint64 {
	all, staying := pl.occupied(a, stays)
	free := pl.candidates(cfg, append(all, not...))
	return pick(free, pl.Rules(cfg).Pick(pl.describe(free...), pl.describe(staying...)))
}

// Free is like Additions, for a stream that keeps its configuration and all replicas except the one on the server from.
func (pl *Placer) Free(a *meta.Stream, from uint64) []uint64 {
	return pl.Additions(a, &a.Config, nil, func(r meta.Replica) bool { return r.Server != from })
}

// Replacements lists the live servers that may take over the replica on the server from, best first.
func (pl *Placer) Replacements(a *meta.Stream, from uint64) []uint64 {
	target := a.Target()
	all, staying := pl.occupied(a, func(r meta.Replica) bool { return r.Server != from && slices.Contains(target, r.ID) })
	free := pl.candidates(&a.Config, all)
	return pick(free, pl.Rules(&a.Config).Replacements(pl.describe(free...), pl.describe(staying...), pl.describe(from)[0]))
}

// Replacement returns the first result of Replacements, or 0.
func (pl *Placer) Replacement(a *meta.Stream, from uint64) uint64 {
	if fit := pl.Replacements(a, from); len(fit) > 0 {
		return fit[0]
	}
	return 0
}

// MoveReplica proposes to replace the replica member with a new one on the server to. absent means that the old
// replica's server is unreachable.
func (pl *Placer) MoveReplica(a *meta.Stream, member, to uint64, absent bool, done func(error)) {
	c := &meta.ChangeReplicas{Account: a.Account, Name: a.Config.Name, Group: a.Group, Add: []uint64{to}, Remove: []uint64{member}, Absent: absent}
	if pl.Rules(nil).UniqueTag != "" {
		c.IfEpoch = &a.Epoch // The choice of zone depends on the other replicas.
	}
	pl.groups.ProposeMeta(meta.Encode(meta.KindChangeReplicas, c), meta.Outcome(done))
}
