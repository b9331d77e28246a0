package cluster

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// place chooses the servers of a new stream, except those in not, and passes them to done.
//
// The connection to a hung server looks healthy for several seconds. Other replicas would cover for that server, but a
// sole replica on it would be unavailable from the start, so its server must first answer a probe.
func (c *Cluster) place(account string, cfg *api.StreamConfig, not []uint64, done func(servers []uint64, err error)) {
	servers, err := c.placer.Place(cfg, not)
	if len(servers) != 1 || servers[0] == c.ServerID() || c.Stream(account, cfg.Name) != nil {
		done(servers, err)
		return
	}
	c.router.Probe(servers[0], c.opts.Logger, func(answered bool) {
		if answered {
			done(servers, nil)
		} else {
			c.place(account, cfg, slices.Concat(not, servers), done)
		}
	})
}
