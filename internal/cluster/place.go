package cluster

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// place chooses the servers of a new stream, except those in not, and passes them to done. If strict is not set, it uses
// servers without room as a last resort.
//
// The connection to a hung server looks healthy for several seconds. Other replicas would cover for that server, but a
// sole replica on it would be unavailable from the start, so its server must first answer a probe.
func (c *Cluster) place(search *roomSearch, cfg *api.StreamConfig, not []uint64, strict bool, done func(servers []uint64, err error)) {
	var servers []uint64
	var err error
	search.run(func(crowded []uint64) []uint64 {
		servers, err = c.placer.Place(cfg, slices.Concat(not, crowded))
		return servers
	}, func() {
		if err != nil && !strict {
			servers, err = c.placeCrowded(cfg, not, search.excluded())
		}
		if len(servers) != 1 || servers[0] == c.ServerID() || c.Stream(search.question.Account, cfg.Name) != nil {
			done(servers, err)
			return
		}
		c.router.Probe(servers[0], c.opts.Logger, func(answered bool) {
			if answered {
				done(servers, nil)
			} else {
				c.place(search, cfg, slices.Concat(not, servers), strict, done)
			}
		})
	})
}

// placeCrowded uses as few of the crowded servers as possible, in their order. Another server leads if it can, because a
// leader without room refuses writes.
func (c *Cluster) placeCrowded(cfg *api.StreamConfig, not, crowded []uint64) (servers []uint64, err error) {
	for used := range len(crowded) + 1 {
		servers, err = c.placer.Place(cfg, slices.Concat(not, crowded[used:]))
		if err == nil {
			break
		}
	}
	if i := slices.IndexFunc(servers, func(id uint64) bool { return c.keepsUp(id) && !slices.Contains(crowded, id) }); i > 0 {
		servers[0], servers[i] = servers[i], servers[0]
	}
	return servers, err
}
