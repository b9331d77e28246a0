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
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// RemoveServer is a forced Remove, for tests of what follows a removal.
func (c *Cluster) RemoveServer(server uint64, done func(error)) { c.Remove(server, true, done) }

// remove has server via remove server i, once.
func (c *trio) remove(via, i int, force bool) error {
	_, err := call(c.t, func(done func(any, error)) {
		c.servers[via].Remove(c.servers[i].ServerID(), force, func(err error) { done(nil, err) })
	})
	return err
}

// taggedTrio starts a cluster whose server i has the tags tags[i] and its own name.
func taggedTrio(t *testing.T, uniqueTag string, tags ...string) *trio {
	c := prepareTrio(t, len(tags))
	c.more = func(o *Options) {
		o.Route.Tags, o.Route.UniqueTag = []string{o.Name, tags[o.Name[1]-'0']}, uniqueTag
		o.ReplaceAfter = 20 * time.Second
	}
	c.startAll()
	c.formatRecorded()
	return c
}

// createOn creates a bucket on the given servers and writes one key.
func (c *trio) createOn(name string, servers ...int) {
	c.t.Helper()
	command := &meta.CreateStream{Account: "$G", Config: *bucket(name, len(servers), api.FileStorage)}
	for _, i := range servers {
		command.Servers = append(command.Servers, c.servers[i].ServerID())
	}
	insist(c.t, "create "+name, func(done func(error)) {
		c.servers[0].ProposeMeta(meta.Encode(meta.KindCreateStream, command), meta.Outcome(done))
	})
	c.putAnywhere(0, "KV_"+name, "$KV."+name+".k", "v")
}

// holders lists the servers with a replica of a bucket, as n0 knows them, or nil while they change.
func (c *trio) holders(name string) (all []int) {
	a := c.servers[0].Meta().Stream(meta.Key{Account: "$G", Name: "KV_" + name})
	for i, s := range c.servers {
		if _, ok := a.On(s.ServerID()); ok && a.Plan == nil {
			all = append(all, i)
		}
	}
	return all
}

// awaitHolders waits until a bucket is on exactly these servers.
func (c *trio) awaitHolders(name string, want ...int) {
	c.t.Helper()
	eventually(c.t, fmt.Sprint(name, " is on ", want), func() bool { return slices.Equal(c.holders(name), want) })
}

// A server may be turned off as soon as its removal is answered, even if the others crash at that moment.
func TestShrinkToOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "", "", "")
		c.createOn("b", 0)
		for _, i := range []int{2, 1} {
			if err := c.remove(0, i, false); err != nil {
				t.Fatal(err)
			}
			c.servers[i].Close()
		}
		c.servers[0].Close()
		c.start(0)
		eventually(t, "a meta leader", func() bool { return c.servers[0].MetaHealthy() == nil })
		create(t, c.servers[0], bucket("c", 1, api.FileStorage))
		if err := c.remove(0, 0, true); !errors.Is(err, api.ErrPeerRemap) {
			t.Errorf("removing the last server: %v", err)
		}
	})
}

// Two removals that are each safe race through different servers. One is refused until the other's replica is rebuilt.
func TestConcurrentRemovals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "", "", "", "", "")
		c.createOn("b", 3, 4, 0)
		outcomes := []chan error{make(chan error, 1), make(chan error, 1)}
		for i, outcome := range outcomes {
			c.servers[i].Remove(c.servers[3+i].ServerID(), false, func(err error) { outcome <- err })
		}
		errs := []error{<-outcomes[0], <-outcomes[1]}
		first := slices.Index(errs, nil)
		if first < 0 || !errors.Is(errs[1-first], api.ErrPeerRemap) {
			t.Fatalf("the outcomes are %v", errs)
		}
		c.servers[3+first].Close()
		eventually(t, "the second removal", func() bool { return c.remove(0, 4-first, false) == nil })
		c.servers[4-first].Close()
		c.awaitHolders("b", 0, 1, 2)
		c.read(1, "KV_b", "$KV.b.k", "v")
	})
}

// A removed server that keeps running hands over its streams, and keeps its data for a recovery.
func TestRemovedServerKeepsItsData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "", "", "", "")
		c.createOn("b", 3, 0, 1)
		if err := c.remove(0, 3, false); err != nil {
			t.Fatal(err)
		}
		c.awaitHolders("b", 0, 1, 2)
		time.Sleep(5 * time.Second)
		if err := c.servers[3].Healthy(); !strings.Contains(fmt.Sprint(err), "was removed") {
			t.Errorf("health of the removed server: %v", err)
		}
		c.closeAll()
		if report := c.recoverFrom(3); !report.WasRemoved || report.outcome("KV_b") != OutcomeKept {
			t.Fatalf("%+v", report)
		}
		c.start(3)
		c.read(3, "KV_b", "$KV.b.k", "v")
		create(t, c.servers[3], bucket("c", 1, api.FileStorage))
	})
}

// Streams that a forced removal has stranded are moved off the server when it is started again.
func TestRemovedServerReturnsItsReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "", "", "")
		c.createOn("one", 2)
		c.createOn("two", 0, 2)
		c.servers[2].Close()
		time.Sleep(5 * time.Second)
		if err := c.remove(0, 2, false); !errors.Is(err, api.ErrPeerRemap) {
			t.Fatalf("an unforced removal: %v", err)
		}
		if err := c.remove(0, 2, true); err != nil {
			t.Fatal(err)
		}
		for i := range 2 { // So that they know the removed server from the meta group only.
			c.servers[i].Close()
			c.start(i)
		}
		time.Sleep(30 * time.Second)
		c.start(2)
		c.awaitHolders("two", 0, 1)
		eventually(t, "the only replica has moved", func() bool { return len(c.holders("one")) == 1 && c.holders("one")[0] != 2 })
		c.servers[2].Close()
		c.read(c.holders("one")[0], "KV_one", "$KV.one.k", "v")
		c.read(1, "KV_two", "$KV.two.k", "v")

		c.start(2)
		time.Sleep(5 * time.Second)
		if c.servers[0].Reachable(c.servers[2].ServerID()) || len(c.servers[0].Meta().Servers()) != 2 {
			t.Error("the removed server is admitted although nothing needs it")
		}
	})
}

// metaVoters lists the servers that vote in the meta group, as server via knows them.
func (c *trio) metaVoters(via int) (all []int) {
	conf := c.servers[via].metaGroup.status().Conf
	for i, s := range c.servers {
		if slices.Contains(conf.GetVoters(), s.Identity().Member) && len(conf.GetVotersOutgoing()) == 0 {
			all = append(all, i)
		}
	}
	return all
}

// Seven servers survive four successive losses of voters, because learners take their seats.
func TestDeadVotersLoseTheirSeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "", "", "", "", "", "", "", "")
		dead := map[int]bool{}
		for range 4 {
			time.Sleep(8 * time.Second)
			voters := c.metaVoters(0)
			if len(voters) != meta.VotersMax {
				t.Fatalf("the voters are %v", voters)
			}
			i := voters[slices.IndexFunc(voters, func(i int) bool { return i != 0 && !dead[i] })]
			c.servers[i].Close()
			dead[i] = true
		}
		insist(t, "a read of the meta group", c.servers[0].ReadMeta)
	})
}

func TestMetaVotersSpreadOverZones(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := taggedTrio(t, "az:", "az:a", "az:a", "az:a", "az:a", "az:a", "az:a", "az:a")
		time.Sleep(5 * time.Second)
		voters := c.metaVoters(0)
		learner := func(s *Cluster) bool { return !slices.Contains(voters, slices.Index(c.servers, s)) }
		learners := slices.DeleteFunc(slices.Clone(c.servers), func(s *Cluster) bool { return !learner(s) })
		for i, s := range learners {
			s.SetTags([]string{fmt.Sprint("az:", i)})
		}
		eventually(t, "the servers of the new zones vote", func() bool {
			voters = c.metaVoters(0)
			return len(voters) == meta.VotersMax && !slices.ContainsFunc(learners, learner)
		})
		time.Sleep(time.Second)
		applied := c.servers[0].Meta().Applied().Index
		time.Sleep(10 * time.Second)
		if c.servers[0].Meta().Applied().Index != applied {
			t.Error("the meta group keeps changing")
		}
	})
}
