package cluster

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Servers restart at new addresses while the meta group has no leader, so its records cannot help them.
func TestServersReturnAtNewAddresses(t *testing.T) {
	layouts := map[string]func(i int, all []string) []string{
		"mesh":  func(_ int, all []string) []string { return all },
		"seed":  func(_ int, all []string) []string { return all[:1] },
		"chain": func(i int, all []string) []string { return all[max(0, i-1):i] },
	}
	for name, layout := range layouts {
		for _, moved := range [][]int{{0, 2}, {0, 1, 2, 3}} {
			runInBubble(t, fmt.Sprint(name, moved), func(t *testing.T) {
				c := newTrio(t, 4)
				c.stopAll()
				for _, i := range moved {
					c.routes[i] = c.newAddress()
				}
				c.more = func(o *Options) { o.Route.Seeds = layout(int(o.Name[1]-'0'), c.routes) }
				c.startAll()
				c.metaReady()
				time.Sleep(3 * time.Second) // The old addresses refuse connections meanwhile.
				for i, s := range c.servers {
					if err := s.Healthy(); err != nil || len(s.PeerIDs()) != 3 || s.Meta().Server(s.ServerID()).Route != c.routes[i] {
						t.Errorf("n%d: health %v, peers %v", i, err, s.PeerIDs())
					}
					if targets := s.Transport.Targets(); len(targets) > len(c.routes) {
						t.Errorf("n%d still dials %v", i, targets)
					}
				}
			})
		}
	}
}

// The seed is the only link between the others, and it cannot join before they have elected a leader.
func TestEmptySeedIntroducesMovedServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 3)
		c.stopAll()
		c.fs[0] = vfs.NewMem()
		for i := range c.routes {
			c.routes[i] = c.newAddress()
		}
		c.more = func(o *Options) { o.Route.Seeds = c.routes[:1] }
		for i := range c.servers {
			c.start(i)
		}
		for i := range c.servers {
			c.awaitHealthy(i)
		}
	})
}

// The others keep running, with the old address among their configured routes.
func TestOldAddressDoesNotMarkAServerDown(t *testing.T) {
	runInBubble(t, "", func(t *testing.T) {
		c := newTrio(t, 3)
		c.servers[2].Close()
		c.routes[2] = c.newAddress()
		c.start(2)
		c.metaReady()
		for range 100 {
			time.Sleep(100 * time.Millisecond)
			if peers := c.servers[0].PeerIDs(); len(peers) != 2 {
				t.Fatalf("n0 has the peers %v", peers)
			}
		}
	})
}
