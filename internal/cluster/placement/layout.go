package placement

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// Layout wraps the API's description of a cluster's servers and replicas, to plan moves and find quorum risks.
type Layout struct {
	*api.Layout
	index map[string]int // of Servers, by id
}

// NewLayout wraps l and indexes its servers by id. It retains l but does not modify it.
func NewLayout(l *api.Layout) Layout {
	index := make(map[string]int, len(l.Servers))
	for i, s := range l.Servers {
		index[s.ID] = i
	}
	return Layout{l, index}
}

func (l Layout) rules(s *api.LayoutStream) Rules { return Rules{UniqueTag: l.UniqueTag, Tags: s.Tags} }

// holders returns the indexes of the servers with a replica of the stream.
func (l Layout) holders(s *api.LayoutStream) (all []int) {
	for _, id := range s.Servers {
		if i, ok := l.index[id]; ok {
			all = append(all, i)
		}
	}
	return all
}

func (l Layout) live(server int) bool { return l.Servers[server].Online && !l.Servers[server].Removed }

func (l Layout) server(i int) Server { return Server{Tags: l.Servers[i].Tags, Online: l.live(i)} }

// destinations returns the live servers that may take over the replica on from, best first.
func (l Layout) destinations(r Rules, holders []int, from int) []int {
	var free []int
	var candidates, staying []Server
	for i := range l.Servers {
		switch holds := slices.Contains(holders, i); {
		case !holds && l.live(i):
			free, candidates = append(free, i), append(candidates, l.server(i))
		case holds && i != from && !l.Servers[i].Removed:
			staying = append(staying, l.server(i))
		}
	}
	picked := r.Replacements(candidates, staying, l.server(from))
	for i, p := range picked {
		picked[i] = free[p]
	}
	return picked
}

// Drain counts the replicas that a removed server still has.
type Drain struct {
	Rebuilding int // are being rebuilt on other servers, or wait for their turn
	Unplaced   int // have no server to go to, or no quorum to be rebuilt from
	Needed     int // of both kinds: the stream has a quorum only while the removed server runs
}

// Drain counts the replicas that are still on the removed server with that id, by whether they can be rebuilt
// elsewhere.
func (l Layout) Drain(id string) (d Drain) {
	from, ok := l.index[id]
	if !ok {
		return d
	}
	for i := range l.Streams {
		s := &l.Streams[i]
		holders := l.holders(s)
		if !slices.Contains(holders, from) {
			continue
		}
		quorum := 2*len(l.liveAmong(holders)) > len(s.Servers)
		if !quorum && l.Servers[from].Online {
			d.Needed++
		}
		if (quorum || l.Servers[from].Online) && (s.Moving || len(l.destinations(l.rules(s), holders, from)) > 0) {
			d.Rebuilding++
		} else {
			d.Unplaced++
		}
	}
	return d
}

func (l Layout) liveAmong(servers []int) []int {
	return slices.DeleteFunc(slices.Clone(servers), func(i int) bool { return !l.live(i) })
}

// Risk describes a stream that has a quorum now, but would lose it if a single server or zone failed.
type Risk struct {
	Stream  *api.LayoutStream
	Live    int      // replicas on servers that are online
	Servers []string // names; the loss of any one takes the stream down
	Zones   []string // likewise
}

// Risks lists the streams that one more failure can take down.
func (l Layout) Risks() (all []Risk) {
	for i := range l.Streams {
		s := &l.Streams[i]
		live, quorum := l.liveAmong(l.holders(s)), len(s.Servers)/2+1
		if len(live) < quorum {
			continue
		}
		risk, inZone := Risk{Stream: s, Live: len(live)}, make(map[string]int)
		for _, server := range live {
			if len(live) == quorum {
				risk.Servers = append(risk.Servers, l.Servers[server].Name)
			}
			zone := l.rules(s).Zone(l.Servers[server].Tags)
			inZone[zone]++
			if zone != "" && inZone[zone] == len(live)-quorum+1 {
				risk.Zones = append(risk.Zones, zone)
			}
		}
		if len(risk.Servers)+len(risk.Zones) > 0 {
			slices.Sort(risk.Servers)
			slices.Sort(risk.Zones)
			all = append(all, risk)
		}
	}
	return all
}
