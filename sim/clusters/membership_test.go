package clusters

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/kv"
)

// The tests of this file start a server at the address of n4, the fourth member of a cluster whose routes name only n1 to n3.

// caller says how that server and the cluster find each other.
type caller string

const (
	ownRoutes      caller = "its routes lead to the cluster"
	theirRoutes    caller = "the cluster's routes lead to it"
	remembered     caller = "its address is remembered"
	rememberedSeed caller = "its address is remembered and it is a seed"
)

// standing is what becomes of the server.
type standing string

const (
	serves   standing = "serves the cluster"
	waits    standing = "belongs to no cluster"
	separate standing = "serves its own cluster"
	excluded standing = "refuses clients"
)

var callers = []caller{ownRoutes, theirRoutes, remembered, rememberedSeed}

var memberships = []struct {
	state   string
	prepare func(w *world, h *host) // gives the running n4 that state
	bucket  bool                    // the state includes the bucket "own", which must survive
	want    []standing              // by caller
}{
	{"empty", func(_ *world, h *host) { h.replaceDisk() }, false, []standing{serves, serves, waits, serves}},
	{"standalone, unused", standalone(""), false, []standing{serves, serves, waits, serves}},
	{"standalone, file bucket", standalone("file"), true, []standing{excluded, separate, separate, separate}},
	{"standalone, memory bucket", standalone("memory"), true, []standing{excluded, separate, separate, separate}},
	{"member", func(*world, *host) {}, false, []standing{serves, serves, serves, serves}},
	{"removed", removeRunning, false, []standing{excluded, excluded, excluded, excluded}},
	{"removed while down", removeStopped, false, []standing{excluded, excluded, excluded, excluded}},
	{"foreign", foreign("file"), true, []standing{excluded, separate, separate, separate}},
	// A replaced seed that has bootstrapped by mistake looks the same.
	{"foreign, unused, with a member's name", foreign(""), false, []standing{serves, serves, separate, serves}},
}

func TestMembershipTable(t *testing.T) {
	for _, row := range memberships {
		for i, by := range callers {
			t.Run(fmt.Sprint(row.state, "/", by), func(t *testing.T) {
				script(t, 1, 3, func(t *testing.T, w *world) {
					members := slices.Clone(w.hosts)
					h := w.addHost(4, 1, 2, 3)
					w.awaitStanding(h, serves)
					row.prepare(w, h)
					h.kill() // Without a checkpoint, so that only the log knows of a bucket.

					h.route(map[caller][]int{ownRoutes: {1, 2, 3}, theirRoutes: {4, 9}, remembered: {4, 9}, rememberedSeed: {4}}[by]...)
					if by == theirRoutes {
						members[0].open().cluster.SetSeeds([]string{h.address + ":6222"})
					}
					h.start()
					w.awaitStanding(h, row.want[i])
					time.Sleep(10 * time.Second)
					if got := w.standingOf(h); got != row.want[i] {
						t.Fatalf("the server %s, want: %s\n%s", got, row.want[i], w.lastSteps())
					}
					if peers := h.open().cluster.PeerIDs(); row.want[i] != serves && len(peers) > 0 {
						t.Errorf("the server routes requests to %d servers of the cluster", len(peers))
					}
					if row.bucket && h.open().cluster.Stream("$G", "KV_own") == nil {
						t.Error("the server's own bucket is gone")
					}
					for _, m := range members {
						w.awaitStanding(m, serves)
					}
				})
			})
		}
	}
}

// Every server's routes name the two seeds, and both lose their disks.
func TestBothSeedsAreReplaced(t *testing.T) {
	script(t, 1, 5, func(_ *testing.T, w *world) {
		seeds := slices.Clone(w.hosts[:2])
		for _, h := range w.hosts {
			w.awaitStanding(h, serves)
			h.open().cluster.SetSeeds([]string{seeds[0].address + ":6222", seeds[1].address + ":6222"})
		}
		slices.Reverse(w.hosts) // A survivor defines the cluster.
		for _, h := range seeds {
			h.replaceDisk()
			h.route(1, 2)
		}
		for _, h := range seeds {
			h.start()
		}
		for _, h := range seeds {
			w.awaitStanding(h, serves)
		}
	})
}

// One of the two new hosts has run standalone too.
func TestStandaloneServerGrows(t *testing.T) {
	script(t, 1, 3, func(t *testing.T, w *world) {
		standalone("file")(w, w.hosts[0])
		standalone("")(w, w.hosts[1])
		w.hosts[2].replaceDisk()
		for _, h := range slices.Backward(w.hosts) {
			h.kill()
			h.start()
			time.Sleep(8 * time.Second)
		}
		for _, h := range w.hosts {
			w.awaitStanding(h, serves)
			if _, err := h.call("STREAM.INFO.KV_own", nil); err != nil {
				t.Errorf("%s: %v", h.name, err)
			}
		}
	})
}

// Two hosts are added, and the first has a bucket of its own.
func TestEmptyServerDoesNotJoinAnExcludedOne(t *testing.T) {
	script(t, 1, 3, func(_ *testing.T, w *world) {
		used := w.addHost(4, 1, 2, 3)
		w.awaitStanding(used, serves)
		standalone("file")(w, used)
		used.kill()
		used.start()
		w.awaitStanding(used, excluded)

		empty := w.addHost(5, 4)
		time.Sleep(10 * time.Second)
		w.awaitStanding(empty, waits)

		empty.open().cluster.SetSeeds([]string{used.address + ":6222", w.hosts[0].address + ":6222"})
		w.awaitStanding(empty, serves)
		w.awaitStanding(used, excluded)
	})
}

func (w *world) addHost(i int, routes ...int) *host {
	h := w.newHost(i, nil)
	h.restarts = true
	h.route(routes...)
	w.hosts = append(w.hosts, h)
	h.start()
	return h
}

// route sets the routes of the next start.
func (h *host) route(to ...int) {
	h.reconfigure(func(c *config.Config) {
		c.Cluster.Routes = nil
		for _, i := range to {
			c.Cluster.Routes = append(c.Cluster.Routes, &url.URL{Scheme: "nats", Host: hostAddress(i) + ":6222"})
		}
	})
}

// standingOf compares a server with the cluster of the first host.
func (w *world) standingOf(h *host) standing {
	p := h.open()
	if p == nil {
		return "is starting"
	}
	switch c := p.cluster; {
	case c.Identity().Blank():
		return waits
	case c.Excluded() != nil && c.Serving() != nil:
		return excluded
	case c.Serving() != nil || c.Opening() != nil:
		return "is not ready"
	case c.Identity().Cluster == w.hosts[0].open().cluster.Identity().Cluster:
		return serves
	}
	return separate
}

func (w *world) awaitStanding(h *host, want standing) {
	w.within(healTime, h.name+" "+string(want), func() error {
		if got := w.standingOf(h); got != want {
			return errors.New("it " + string(got))
		}
		return nil
	})
}

func standalone(engine string) func(*world, *host) {
	return ownCluster(engine, func(c *config.Config) { c.Cluster = config.Cluster{} })
}

// foreign forms a cluster of one, at a port that the other cluster does not know.
func foreign(engine string) func(*world, *host) {
	return ownCluster(engine, func(c *config.Config) {
		c.Cluster.Port, c.Cluster.Routes = 7222, []*url.URL{{Scheme: "nats", Host: c.Host + ":7222"}}
	})
}

// ownCluster runs a server on an empty disk with another configuration. It creates a bucket unless engine is empty.
func ownCluster(engine string, change func(*config.Config)) func(*world, *host) {
	return func(w *world, h *host) {
		usual := *h.config
		h.replaceDisk()
		h.reconfigure(change)
		h.start()
		w.within(healTime, "serve alone", func() error {
			_, err := h.call("STREAM.NAMES", nil)
			if err == nil && engine != "" {
				b := kv.Bucket{Name: "own", Engine: engine, History: 1, Replicas: 1, MaxValueBytes: -1, MaxBytes: -1}
				_, err = h.call("STREAM.CREATE.KV_own", b.StreamConfig())
			}
			return err
		})
		h.reconfigure(func(c *config.Config) { *c = usual })
	}
}

func removeRunning(w *world, h *host) {
	w.removeServer(h)
	w.awaitStanding(h, excluded)
}

func removeStopped(w *world, h *host) {
	h.shutdown()
	w.removeServer(h)
}

func (w *world) removeServer(h *host) {
	w.within(healTime, "remove "+h.name, func() error {
		_, err := w.hosts[0].call("SERVER.REMOVE", map[string]string{"peer": h.name})
		return err
	})
}
