package cluster

import (
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// placer decides on which servers replicas are and which of them leads, and changes the membership of groups to match.
type placer struct {
	host     *host
	peers    *peers
	registry *registry

	plansChanged atomic.Bool // a stream was given a plan
	healer       healer      // the plan loop's
}

func newPlacer(h *host, p *peers, reg *registry) *placer {
	return &placer{host: h, peers: p, registry: reg}
}

// place chooses the servers for a new stream: those that can be reached and carry the wanted tags,
// the least loaded first. The first of them will lead.
func (pl *placer) place(cfg *api.StreamConfig, not []uint64) ([]uint64, error) {
	if !pl.peers.Clustered() {
		if cfg.Replicas > 1 {
			return nil, api.ErrReplicasNotSupported
		}
		return []uint64{pl.host.id.server}, nil
	}
	fit := pl.candidates(cfg, not)
	if len(fit) < max(1, cfg.Replicas) {
		return nil, pl.noPeers(cfg)
	}
	return fit[:max(1, cfg.Replicas)], nil
}

// candidates sorts the servers that can be reached by what they carry already.
func (pl *placer) candidates(cfg *api.StreamConfig, not []uint64) []uint64 {
	m := pl.host.Meta()
	if m == nil || pl.elsewhere(cfg.Placement) {
		return nil
	}
	load := m.Load()
	var fit []uint64
	for _, s := range m.Servers() {
		if slices.Contains(not, s.ID) || !carries(s, cfg) || s.ID != pl.host.id.server && !pl.peers.reachable(s.ID) {
			continue
		}
		if pl.peers.lacks(s.ID, meta.FormatOf(cfg)) {
			continue // It joined after the stream was made, with an earlier version, and would judge the stream's commands otherwise.
		}
		fit = append(fit, s.ID)
	}
	slices.SortStableFunc(fit, func(a, b uint64) int { return load[a] - load[b] })
	return fit
}

// carries reports whether a server has all tags that the placement asks for, in whatever case they are
// written.
func carries(s *meta.Server, cfg *api.StreamConfig) bool {
	return cfg.Placement == nil || !slices.ContainsFunc(cfg.Placement.Tags, func(tag string) bool { return !hasTag(s, tag) })
}

func hasTag(s *meta.Server, tag string) bool {
	return slices.ContainsFunc(s.Tags, func(t string) bool { return strings.EqualFold(t, tag) })
}

// elsewhere reports whether the placement asks for another cluster than this one.
func (pl *placer) elsewhere(p *api.Placement) bool {
	return p != nil && p.Cluster != "" && p.Cluster != pl.host.Name()
}

// noPeers is the refusal of a placement for which there are too few servers. It says why some do not qualify.
func (pl *placer) noPeers(cfg *api.StreamConfig) *api.Error {
	text := "no suitable peers for placement"
	m := pl.host.Meta()
	if m == nil || pl.elsewhere(cfg.Placement) {
		return api.ErrNoPeers.With(text)
	}
	servers := m.Servers()
	if slices.ContainsFunc(servers, func(s *meta.Server) bool {
		return carries(s, cfg) && s.ID != pl.host.id.server && !pl.peers.reachable(s.ID)
	}) {
		text += ", peer offline"
	}
	var lacking []string
	if cfg.Placement != nil {
		for _, tag := range cfg.Placement.Tags {
			if slices.ContainsFunc(servers, func(s *meta.Server) bool { return !hasTag(s, tag) }) {
				lacking = append(lacking, "'"+tag+"'")
			}
		}
	}
	if len(lacking) > 0 {
		text += ", tags not matched [" + strings.Join(lacking, ", ") + "]"
	}
	return api.ErrNoPeers.With(text)
}

// misplaced lists the replicas of a stream that are to leave their servers, which do not carry the tags that
// the placement asks for: all if it has changed, else those that are leaving already.
func (pl *placer) misplaced(a *meta.Stream, cfg *api.StreamConfig) (ids []uint64) {
	m := pl.host.Meta()
	if m == nil || cfg.Placement == nil {
		return nil
	}
	changed := !reflect.DeepEqual(a.Config.Placement, cfg.Placement)
	for _, r := range a.Members() {
		if s := m.Server(r.Server); s == nil || carries(s, cfg) {
			continue
		}
		if changed || a.Plan != nil && slices.Contains(a.Plan.Remove, r.ID) {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// replacement picks a server for a replica that has to leave another one, 0 if none will do.
func (pl *placer) replacement(a *meta.Stream, from uint64) uint64 {
	if fit := pl.free(a, from); len(fit) > 0 {
		return fit[0]
	}
	return 0
}

// free lists the servers that could take one more replica of a stream, best first; not the one with id from.
func (pl *placer) free(a *meta.Stream, from uint64) []uint64 {
	not := []uint64{from}
	for _, m := range a.Members() {
		not = append(not, m.Server)
	}
	return pl.candidates(&a.Config, not)
}

// moveReplica has a replica made on another server in the place of one; absent means that the
// server of that one is out of reach.
func (pl *placer) moveReplica(a *meta.Stream, member, to uint64, absent bool, done func(error)) {
	pl.registry.ProposeMeta(meta.Encode(meta.KindChangeReplicas, &meta.ChangeReplicas{
		Account: a.Account, Name: a.Config.Name, Group: a.Group, Add: []uint64{to}, Remove: []uint64{member}, Absent: absent,
	}), metaOutcome(done))
}
