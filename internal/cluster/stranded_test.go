package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	pb "go.etcd.io/raft/v3/raftpb"
)

func onFiveServers(t *testing.T, test func(*testing.T, *trio)) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, 5)
		time.Sleep(time.Second)
		test(t, c)
	})
}

// loseTwoInMove moves one of the three replicas of an in-memory bucket, removes its old server, and loses a second
// replica. The plan cannot complete, because it also waits for a server that is down. It returns the third replica's
// server and the group.
func loseTwoInMove(t *testing.T, c *trio, promoted bool) (stays int, group uint64) {
	t.Helper()
	create(t, c.servers[0], bucket("m", 3, api.MemoryStorage))
	c.putAnywhere(0, "KV_m", "$KV.m.k", "v")
	a := c.settled("KV_m", 3)
	home := func(i int) int {
		return slices.IndexFunc(c.servers, func(s *Cluster) bool { return s.ServerID() == a.Replicas[i].Server })
	}
	free := slices.DeleteFunc(slices.Clone(c.servers), func(s *Cluster) bool { _, has := a.On(s.ServerID()); return has })
	via, leaves, joins, down := c.servers[home(0)], c.servers[home(2)], free[0], free[1]
	now := func() *meta.Stream { return via.Meta().Stream(meta.Key{Account: "$G", Name: "KV_m"}) }
	decide := func(kind meta.Kind, command any, decided func() bool) {
		eventually(t, "the meta group decides", func() bool {
			_, err := call(t, func(done func(any, error)) { via.ProposeMeta(meta.Encode(kind, command), WaiterFunc(done)) })
			return err == nil && decided()
		})
	}
	down.Close()
	decide(meta.KindChangeReplicas, &meta.ChangeReplicas{
		Account: "$G", Name: "KV_m", Group: a.Group, Add: []uint64{joins.ServerID(), down.ServerID()}, Remove: []uint64{a.Replicas[2].ID},
	}, func() bool { return now().Plan != nil })
	if promoted {
		swapVoter(t, "KV_m", a.Replicas[2].ID, now().Plan.Add[0].ID, via, c.servers[home(1)], joins)
	}
	leaves.Close()
	for _, s := range []*Cluster{down, leaves} {
		decide(meta.KindRemoveServer, &meta.RemoveServer{ID: s.ServerID()}, func() bool { return via.Meta().Server(s.ServerID()).Removed })
	}
	decide(meta.KindReplicaLost, &meta.ReplicaLost{Account: "$G", Name: "KV_m", Group: a.Group, Replica: a.Replicas[1].ID}, func() bool { return true })
	return home(0), a.Group
}

// swapVoter promotes a learner in the place of a voter, and waits until the servers know.
func swapVoter(t *testing.T, name string, out, in uint64, servers ...*Cluster) {
	t.Helper()
	eventually(t, "the new replica votes", func() bool {
		know := 0
		for _, c := range servers {
			s := c.Stream("$G", name)
			switch st := s.status(); {
			case slices.Contains(st.Conf.GetVoters(), in) && len(st.Conf.GetVotersOutgoing()) == 0:
				know++
			case st.Leading && slices.Contains(st.Conf.GetLearners(), in) && st.CaughtUp(in):
				s.shard.Call(func() {
					_ = s.rep.Load().ProposeConf(&pb.ConfChangeV2{Changes: []*pb.ConfChangeSingle{ // Tried again.
						{Type: pb.ConfChangeAddNode.Enum(), NodeId: &in}, {Type: pb.ConfChangeRemoveNode.Enum(), NodeId: &out},
					}})
				})
			}
		}
		return know == len(servers)
	})
}

func TestAddedVoterKeepsBucketInMemory(t *testing.T) {
	onFiveServers(t, testAddedVoterKeepsBucketInMemory)
}

func testAddedVoterKeepsBucketInMemory(t *testing.T, c *trio) {
	stays, group := loseTwoInMove(t, c, true)
	time.Sleep(strandedAfter + 4*repairEvery)
	if waitStream(t, c.servers[stays], "KV_m").Assignment().Group != group {
		t.Fatal("it was emptied while two of its three voters were running")
	}
	c.read(stays, "KV_m", "$KV.m.k", "v")
}

func TestAddedLearnerDoesNotHoldUpStrandedBucket(t *testing.T) {
	onFiveServers(t, testAddedLearnerDoesNotHoldUpStrandedBucket)
}

func testAddedLearnerDoesNotHoldUpStrandedBucket(t *testing.T, c *trio) {
	stays, group := loseTwoInMove(t, c, false)
	eventually(t, "it begins anew", func() bool {
		s := c.servers[stays].Stream("$G", "KV_m")
		return s != nil && s.Assignment().Group != group
	})
	c.putAnywhere(stays, "KV_m", "$KV.m.k", "w")
}

// The plan that replaces the first of two removed servers must not absorb the second while the members confirm that there
// is no leader.
func TestBucketInMemoryBeginsAnewOnSpareServers(t *testing.T) {
	onFiveServers(t, testBucketInMemoryBeginsAnewOnSpareServers)
}

func testBucketInMemoryBeginsAnewOnSpareServers(t *testing.T, c *trio) {
	create(t, c.servers[0], bucket("m", 3, api.MemoryStorage))
	a := c.settled("KV_m", 3)
	home := func(r meta.Replica) int {
		return slices.IndexFunc(c.servers, func(s *Cluster) bool { return s.ServerID() == r.Server })
	}
	via := c.servers[home(a.Replicas[0])]
	for _, r := range a.Replicas[1:] {
		c.servers[home(r)].Close()
	}
	for _, r := range a.Replicas[1:] {
		eventually(t, "removed", func() bool {
			_, _ = call(t, func(done func(any, error)) { via.RemoveServer(r.Server, func(err error) { done(nil, err) }) })
			return via.Meta().Server(r.Server).Removed
		})
	}
	eventually(t, "it begins anew", func() bool {
		s := via.Stream("$G", "KV_m")
		return s != nil && s.Assignment().Group != a.Group
	})
	c.putAnywhere(home(a.Replicas[0]), "KV_m", "$KV.m.k", "w")
}

// change is an in-memory bucket on five servers, with a plan that the test steps through. The plan also adds two
// replicas on removed servers, so the leader cannot complete it by itself.
type change struct {
	*trio
	was     *meta.Stream
	members []meta.Replica // three from before the plan, then those that it adds
}

// newChange plans to add two replicas, and to remove the given members.
func newChange(t *testing.T, remove ...int) *change {
	t.Helper()
	c := &change{trio: newTrio(t, 5)}
	c.formatRecorded()
	create(t, c.servers[0], bucket("m", 3, api.MemoryStorage))
	c.compactLogs("KV_m", "$KV.m.k")
	c.was = c.settled("KV_m", 3)
	plan := &meta.ChangeReplicas{Account: "$G", Name: "KV_m", Group: c.was.Group, Add: c.servers[0].placer.Free(c.was, 0)}
	for _, i := range remove {
		plan.Remove = append(plan.Remove, c.was.Replicas[i].ID)
	}
	// No server satisfies the placement from now on. Otherwise the servers being left would replace the removed ones.
	config := c.was.Config
	config.Placement = &api.Placement{Tags: []string{"nowhere"}}
	c.decide(meta.KindUpdateStream, &meta.UpdateStream{Account: "$G", Config: config})
	for _, id := range []uint64{1, 2} {
		c.decide(meta.KindJoinServer, &meta.JoinServer{Server: meta.Server{ID: id, Name: fmt.Sprint("gone", id), Format: meta.Format}})
		plan.Add = append(plan.Add, id)
	}
	c.members = c.decide(meta.KindChangeReplicas, plan).Stream.Members()
	for _, id := range []uint64{1, 2} {
		c.decide(meta.KindRemoveServer, &meta.RemoveServer{ID: id})
	}
	time.Sleep(3 * time.Second) // The learners catch up.
	return c
}

func (c *change) decide(kind meta.Kind, command any) *meta.Result {
	c.t.Helper()
	r, err := call(c.t, func(done func(any, error)) { c.servers[0].ProposeMeta(meta.Encode(kind, command), WaiterFunc(done)) })
	if err != nil || r.(*meta.Result).Err != nil {
		c.t.Fatal(r, err)
	}
	return r.(*meta.Result)
}

func (c *change) home(member int) int {
	return slices.IndexFunc(c.servers, func(s *Cluster) bool { return s.ServerID() == c.members[member].Server })
}

// promote makes both learners voters.
func (c *change) promote() {
	c.t.Helper()
	s, cc := c.servers[c.leaderOf("KV_m")].Stream("$G", "KV_m"), &pb.ConfChangeV2{}
	for _, r := range c.members[3:5] {
		cc.Changes = append(cc.Changes, &pb.ConfChangeSingle{Type: pb.ConfChangeAddNode.Enum(), NodeId: &r.ID})
	}
	s.shard.Call(func() { s.rep.Load().ProposeConf(cc) })
	time.Sleep(time.Second)
	if conf := s.status().Conf; len(conf.GetVoters()) != 5 || len(conf.GetVotersOutgoing()) > 0 {
		c.t.Fatal(conf)
	}
}

// restart makes members lose their memory simultaneously.
func (c *change) restart(members ...int) {
	for _, m := range members {
		c.servers[c.home(m)].Close()
	}
	for _, m := range members {
		c.start(c.home(m))
	}
}

// emptied waits for the servers to decide, and reports whether the bucket was reset.
func (c *change) emptied(at int) bool {
	time.Sleep(3 * strandedAfter)
	return c.servers[c.home(at)].Stream("$G", "KV_m").Assignment().Group != c.was.Group
}

func TestLossesInChangeOfBucketInMemory(t *testing.T) {
	for _, tc := range []struct {
		name               string
		remove, lost, down []int
		promoted, emptied  bool
	}{
		{name: "two of three voters", lost: []int{1, 2}, emptied: true},
		{name: "two voters that were leaving", remove: []int{1, 2}, lost: []int{1, 2}, emptied: true},
		{name: "a voter and two learners", lost: []int{2, 3, 4}},
		{name: "two of five voters", promoted: true, lost: []int{1, 2}},
		{name: "three of five voters, two of them new", promoted: true, lost: []int{2, 3, 4}, emptied: true},
		{name: "three of five voters, and one is down", promoted: true, lost: []int{2, 3, 4}, down: []int{1}, emptied: true},
	} {
		runInBubble(t, tc.name, func(t *testing.T) {
			c := newChange(t, tc.remove...)
			if tc.promoted {
				c.promote()
			}
			for _, m := range tc.down {
				c.servers[c.home(m)].Close()
			}
			c.restart(tc.lost...)
			if got := c.emptied(0); got != tc.emptied {
				t.Fatalf("emptied: %v", got)
			}
			if r := c.putAnywhere(c.home(0), "KV_m", "$KV.m.k", "w"); (r.Seq > api.RevisionJump) != tc.emptied || r.Seq < 1100 {
				t.Errorf("it goes on at revision %d", r.Seq)
			}
		})
	}
}

// Two of five voters are lost, and a third is down but may still have its data in memory.
func TestBucketInMemoryNamesServerThatItWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChange(t)
		c.promote()
		via, down := c.servers[c.home(0)], c.servers[c.home(2)]
		down.Close()
		c.restart(3, 4)
		if c.emptied(0) {
			t.Fatal("it was emptied while a quorum may have been left")
		}
		why := fmt.Sprint(via.Stream("$G", "KV_m").Healthy())
		if !strings.Contains(why, `"`+down.opts.Name+`"`) || !strings.Contains(why, "cleat cluster remove") {
			t.Errorf("health: %s", why)
		}
		via.RemoveServer(down.ServerID(), func(error) {})
		if !c.emptied(0) {
			t.Fatal("it waits for a server that was removed")
		}
		c.putAnywhere(c.home(0), "KV_m", "$KV.m.k", "w")
	})
}

// An initial member that restarted as the only replica has a log that does not derive from the initial membership.
func TestSoleFounderInMemoryDoesNotRecallOtherFounders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &change{trio: newTrio(t, 3)}
		create(t, c.servers[0], bucket("m", 3, api.MemoryStorage))
		c.settled("KV_m", 3)
		for _, n := range []int{1, 3} {
			if _, err := call(t, func(done func(*Stream, error)) {
				c.servers[0].UpdateStream("$G", bucket("m", n, api.MemoryStorage), noLimits, done)
			}); err != nil {
				t.Fatal(err)
			}
			c.members = c.settled("KV_m", n).Replicas
			c.restart(0)
			time.Sleep(10 * time.Second)
			if conf := c.servers[c.home(0)].Stream("$G", "KV_m").status().Conf; len(conf.GetVoters()) != n {
				t.Fatalf("with %d replicas it acts by %v", n, conf)
			}
		}
	})
}

// Half of the replicas have every acknowledged write, but are not a majority that could replace the others.
func TestFourReplicasInMemorySurviveTwoRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &change{trio: newTrio(t, 5)}
		c.formatRecorded()
		create(t, c.servers[0], bucket("m", 4, api.MemoryStorage))
		c.compactLogs("KV_m", "$KV.m.k")
		c.was = c.settled("KV_m", 4)
		c.members = c.was.Replicas
		c.restart(0, 1)
		if c.emptied(2) {
			t.Fatal("it was emptied")
		}
		c.read(c.home(0), "KV_m", "$KV.m.k", "1099")
	})
}
