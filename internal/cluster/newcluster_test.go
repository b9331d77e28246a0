package cluster

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
)

func TestExplicitBootstrap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.more = func(o *Options) { o.Route.ExplicitBootstrap = true }
		for i := range 3 {
			c.start(i)
		}
		for prepared := range 3 {
			time.Sleep(20 * time.Second)
			for i, s := range c.servers {
				if err := s.Serving(); !s.Identity().Blank() || err == nil || !strings.Contains(err.Error(), "--new-cluster") {
					t.Fatalf("server %d, with %d prepared: %v", i, prepared, err)
				}
			}
			if err := host.PrepareNewCluster(c.fs[prepared], "data"); err != nil {
				t.Fatal(err)
			}
		}
		for i, s := range c.servers {
			c.formed(i)
			if s.Host.Options.MayBootstrap() {
				t.Errorf("server %d has kept its mark", i)
			}
		}
		if host.PrepareNewCluster(c.fs[0], "data") == nil {
			t.Error("a member's directory was prepared for a new cluster")
		}
		c.metaReady()
		c.wipe(2) // A replacement joins without a mark.
		c.awaitHealthy(2)
	})
}

func TestChangedRoutesAreDialed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		late := start(t, Options{FS: prepareTrio(t, 1).fs[0], Name: "late", Route: c.route(c.newAddress(), c.newAddress())})
		late.SetSeeds(c.routes)
		c.servers = append(c.servers, late)
		c.formed(3)
	})
}
