package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

func (c *trio) tryCreate(cfg *api.StreamConfig) error {
	_, err := call(c.t, func(done func(*Stream, error)) {
		c.servers[0].CreateStream("$G", cfg, noLimits, func(s *Stream, _ bool, err error) { done(s, err) })
	})
	return err
}

func (c *trio) tryUpdate(cfg *api.StreamConfig) error {
	_, err := call(c.t, func(done func(*Stream, error)) { c.servers[0].UpdateStream("$G", cfg, noLimits, done) })
	return err
}

func placed(cfg *api.StreamConfig, tags ...string) *api.StreamConfig {
	cfg.Placement = &api.Placement{Tags: tags}
	return cfg
}

// Creation, scaling, evacuation and replacement all keep one replica in each zone.
func TestZones(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "az:", "az:a", "az:a", "az:a", "az:b", "az:c", "az:c")
		spread := func(name string) {
			t.Helper()
			eventually(t, name+" has three replicas", func() bool { return len(c.holders(name)) == 3 })
			if on := c.holders(name); on[0] > 2 || on[1] != 3 || on[2] < 4 {
				t.Errorf("%s is on %v", name, on)
			}
		}
		for i := range 3 {
			create(t, c.servers[0], bucket(fmt.Sprint("b", i), 3, api.FileStorage))
			spread(fmt.Sprint("b", i))
		}
		c.createOn("grows", 0)
		if err := c.tryUpdate(bucket("grows", 3, api.FileStorage)); err != nil {
			t.Fatal(err)
		}
		spread("grows")
		c.createOn("shrinks", 0, 1, 2, 3, 4)
		if err := c.tryUpdate(bucket("shrinks", 3, api.FileStorage)); err != nil {
			t.Fatal(err)
		}
		spread("shrinks")
		for what, err := range map[string]error{"create": c.tryCreate(bucket("five", 5, api.FileStorage)), "update": c.tryUpdate(bucket("b0", 5, api.FileStorage))} {
			if !errors.Is(err, api.ErrNoPeers) || !strings.Contains(err.Error(), "server tag not unique") {
				t.Errorf("%s with five replicas in three zones: %v", what, err)
			}
		}

		all := []string{"b0", "b1", "b2", "grows", "shrinks"}
		left := func(server int) {
			t.Helper()
			for _, name := range all {
				eventually(t, fmt.Sprint(name, " leaves n", server), func() bool { on := c.holders(name); return on != nil && !slices.Contains(on, server) })
				spread(name)
			}
		}
		c.servers[0].Evacuate(c.servers[3].ServerID()) // Its zone has no other server.
		c.servers[0].Evacuate(c.servers[4].ServerID())
		left(4)
		c.servers[5].Close()
		time.Sleep(20 * time.Second)
		left(5)
	})
}

func TestExcludedServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "", "", "", "old", "!jetstream")
		create(t, c.servers[0], placed(bucket("b", 3, api.FileStorage), "!old"))
		c.awaitHolders("b", 0, 1, 2)
		if err := c.tryCreate(bucket("five", 5, api.FileStorage)); err == nil || !strings.Contains(err.Error(), "exclude tag set") {
			t.Errorf("five replicas on four servers: %v", err)
		}
		_, err := call(t, func(done func(any, error)) {
			c.servers[0].Stream("$G", "KV_b").RemovePeer("n1", nil, func(err error) { done(nil, err) })
		})
		if !errors.Is(err, api.ErrPeerRemap) {
			t.Errorf("a move with only excluded servers left: %v", err)
		}
		if err := c.tryUpdate(placed(bucket("b", 3, api.FileStorage), "!n1")); err != nil {
			t.Fatal(err)
		}
		c.awaitHolders("b", 0, 2, 3)
	})
}

func TestCreateWithServersDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "x", "x", "", "", "x")
		for _, i := range []int{3, 4} {
			c.servers[i].Close()
		}
		time.Sleep(5 * time.Second)
		create(t, c.servers[0], bucket("live", 3, api.FileStorage))
		c.awaitHolders("live", 0, 1, 2)
		create(t, c.servers[0], placed(bucket("b", 3, api.FileStorage), "x"))
		c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
		if err := c.tryCreate(placed(bucket("minority", 3, api.FileStorage), "!n0", "!n1")); err == nil || !strings.Contains(err.Error(), "peer offline") {
			t.Errorf("one of three replicas would be live: %v", err)
		}
		c.start(4)
		c.read(4, "KV_b", "$KV.b.k", "v")
	})
}

// A server without a quorum cannot know whether the stream has been deleted.
func TestCreateConflictNeedsQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "", "", "")
		create(t, c.servers[0], bucket("b", 3, api.FileStorage))
		unplaceable := bucket("b", 5, api.FileStorage)
		if err := c.tryCreate(unplaceable); !errors.Is(err, api.ErrStreamNameExists) {
			t.Errorf("with a quorum: %v", err)
		}
		c.servers[1].Close()
		c.servers[2].Close()
		time.Sleep(5 * time.Second)
		if err := c.tryCreate(unplaceable); !errors.Is(err, ErrUnavailable) {
			t.Errorf("without a quorum: %v", err)
		}
	})
}
