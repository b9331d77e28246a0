// Package placement decides which servers may hold the replicas of a stream and which vote in the meta group. Its
// functions are pure: the server calls them to place replicas, and the command line tool to plan and to report.
package placement

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/planted"
)

// ExcludeTag keeps new replicas off the servers that have it.
const ExcludeTag = "!jetstream"

// Server is what placement needs to know of a server.
type Server struct {
	Tags   []string
	Online bool
}

// Rules are the constraints on the servers of one stream. Tags are compared without regard to case.
type Rules struct {
	// UniqueTag is the prefix of the server tag that names a zone, such as "az:". Empty means that there are no zones.
	UniqueTag string
	// Tags are the stream's placement tags. A server must have each tag, except that "!x" means that it must not have
	// x.
	Tags []string
}

// HasTag reports whether tags contains the tag.
func HasTag(tags []string, tag string) bool {
	return slices.ContainsFunc(tags, func(t string) bool { return strings.EqualFold(t, tag) })
}

// Zone returns the first of a server's tags that starts with UniqueTag, in lower case, or "".
func (r Rules) Zone(tags []string) string {
	prefix := strings.ToLower(strings.TrimSpace(r.UniqueTag))
	if prefix == "" {
		return ""
	}
	for _, tag := range tags {
		if tag = strings.ToLower(tag); strings.HasPrefix(tag, prefix) {
			return tag
		}
	}
	return ""
}

// Strict reports whether every replica needs a zone of its own. As in nats-server, placement tags that name a zone lift
// that requirement; the replicas are then spread as far as the tags allow.
func (r Rules) Strict() bool {
	namesZone := func(tag string) bool { return r.Zone([]string{strings.TrimPrefix(tag, "!")}) != "" }
	return strings.TrimSpace(r.UniqueTag) != "" && !slices.ContainsFunc(r.Tags, namesZone)
}

// Matches reports whether a server with these tags satisfies the stream's placement tags.
func (r Rules) Matches(tags []string) bool {
	return !slices.ContainsFunc(r.Tags, func(tag string) bool {
		tag, negated := strings.CutPrefix(tag, "!")
		return HasTag(tags, tag) == negated
	})
}

// Accepts reports whether a server with these tags may get a new replica. It does not check the zone rules.
func (r Rules) Accepts(tags []string) bool { return r.Matches(tags) && !HasTag(tags, ExcludeTag) }

// Pick returns the indexes of the candidates that may get a new replica, best first. holders are the servers that
// already have one. For any n, placing replicas on the first n results satisfies the rules. Online servers come first,
// then those in zones with fewer replicas, and ties keep the order of the candidates.
func (r Rules) Pick(candidates, holders []Server) []int {
	strict := r.Strict()
	return r.spread(candidates, holders, func(s Server, zone string, taken int) bool {
		return r.Accepts(s.Tags) && (!strict || zone != "" && taken == 0)
	})
}

// Replacements returns the indexes of the candidates that may take over the leaving server's replica, best first.
// holders are the servers with the stream's other replicas. As a last resort, a candidate in the leaving server's zone
// is allowed even if that zone already has another replica. Without this exception, a stream that was placed before
// zones were enforced might never be repaired.
func (r Rules) Replacements(candidates, holders []Server, leaving Server) []int {
	if planted.ZoneIgnored.On() {
		holders = nil
	}
	strict, from := r.Strict(), r.Zone(leaving.Tags)
	var free, same []int
	for i, s := range candidates {
		switch zone := r.Zone(s.Tags); {
		case !r.Accepts(s.Tags):
		case !strict, zone != "" && r.inZone(holders, zone) == 0:
			free = append(free, i)
		case zone == from:
			same = append(same, i)
		}
	}
	slices.SortStableFunc(free, func(a, b int) int {
		return r.inZone(holders, r.Zone(candidates[a].Tags)) - r.inZone(holders, r.Zone(candidates[b].Tags))
	})
	return append(free, same...)
}

// Rank orders the servers for choosing which ones keep a replica or a vote, and returns their indexes, best first.
// Online servers come first, spread over the zones. Ties keep the given order.
func (r Rules) Rank(servers []Server) []int {
	return r.spread(servers, nil, func(Server, string, int) bool { return true })
}

// spread picks candidates one at a time, preferring online servers and then the least used zone, and returns their
// indexes. The allowed callback filters the candidates, given how many replicas their zone has so far (taken).
func (r Rules) spread(candidates, holders []Server, allowed func(s Server, zone string, taken int) bool) (picked []int) {
	taken := make(map[string]int)
	for _, s := range holders {
		taken[r.Zone(s.Tags)]++
	}
	zones, used := make([]string, len(candidates)), make([]bool, len(candidates))
	for i, s := range candidates {
		zones[i] = r.Zone(s.Tags)
	}
	better := func(a, b int) bool {
		if candidates[a].Online != candidates[b].Online {
			return candidates[a].Online
		}
		return taken[zones[a]] < taken[zones[b]]
	}
	for {
		best := -1
		for i, s := range candidates {
			if !used[i] && (best < 0 || better(i, best)) && allowed(s, zones[i], taken[zones[i]]) {
				best = i
			}
		}
		if best < 0 {
			return picked
		}
		picked, used[best] = append(picked, best), true
		taken[zones[best]]++
	}
}

func (r Rules) inZone(servers []Server, zone string) (n int) {
	for _, s := range servers {
		if r.Zone(s.Tags) == zone {
			n++
		}
	}
	return n
}

// Obstacles returns the reasons why a stream with n replicas cannot be placed on the servers, such as "peer offline".
// The texts match nats-server's.
func (r Rules) Obstacles(servers []Server, n int) (all []string) {
	some := func(f func(Server) bool) bool { return slices.ContainsFunc(servers, f) }
	if some(func(s Server) bool { return !s.Online && r.Accepts(s.Tags) }) {
		all = append(all, "peer offline")
	}
	if some(func(s Server) bool { return HasTag(s.Tags, ExcludeTag) }) {
		all = append(all, "exclude tag set")
	}
	if fit := len(r.Pick(servers, nil)); fit < n && fit < len(Rules{Tags: r.Tags}.Pick(servers, nil)) {
		all = append(all, "server tag not unique")
	}
	var missing, excluded []string
	for _, tag := range r.Tags {
		switch tag, negated := strings.CutPrefix(tag, "!"); {
		case !some(func(s Server) bool { return HasTag(s.Tags, tag) == negated }):
		case negated:
			excluded = append(excluded, "'"+tag+"'")
		default:
			missing = append(missing, "'"+tag+"'")
		}
	}
	if len(missing) > 0 {
		all = append(all, "tags not matched ["+strings.Join(missing, ", ")+"]")
	}
	if len(excluded) > 0 {
		all = append(all, "tags excluded ["+strings.Join(excluded, ", ")+"]")
	}
	return all
}
