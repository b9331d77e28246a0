package clusters

import (
	"testing"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/sim/simfs"
)

// The only seed loses power and is replaced at a new address. The members dial it once their connections to its
// predecessor have timed out, and it must not have bootstrapped a cluster by then.
func TestReplacedSeedWaitsForTheMembers(t *testing.T) {
	defer func(faults string) { *only = faults }(*only)
	*only = "operator"
	script(t, 1, 3, func(_ *testing.T, w *world) {
		o, seed := &operator{&actor{w: w, random: w.randomOf("seed")}}, w.hosts[0]
		seed.reconfigure(func(c *config.Config) { c.Cluster.Routes = routesTo(w.hosts[:1]) })
		if !o.awaitHealthy(w.hosts...) {
			return
		}
		seed.cutPower(simfs.Nothing)
		seed.replaceDisk()
		seed.relocate()
		seed.start()
		o.awaitHealthy(seed)
		w.within(healTime, "the seed has joined", w.equal)
	})
}
