package node

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/sim/simnet"
)

// trailingCluster has the stream S, some of whose followers lack a few large entries.
type trailingCluster struct {
	*limitedCluster
	links *simnet.Network
}

func newTrailingCluster(t *testing.T, replicas int, servers ...int) trailingCluster {
	c, links := newSlowCluster(t, servers...)
	c.must(1, "$JS.API.STREAM.CREATE.S", fmt.Sprintf(`{"name":"S","num_replicas":%d}`, replicas))
	time.Sleep(time.Second)
	return trailingCluster{c, links}
}

// fallBehind leaves the followers 30 seconds of transfer behind the leader.
func (c trailingCluster) fallBehind(leader int, followers ...int) {
	for _, to := range followers {
		c.links.Change(fmt.Sprint("10.0.0.", leader), fmt.Sprint("10.0.0.", to), func(l *simnet.Link) { l.Rate = 50_000 })
	}
	for range 2 {
		c.must(leader, "S", strings.Repeat("v", 750_000))
	}
}

func (c trailingCluster) expectPromptWrites(server int, period time.Duration) {
	c.t.Helper()
	for end := time.Now().Add(period); time.Now().Before(end); time.Sleep(300 * time.Millisecond) {
		start := time.Now()
		c.must(server, "S", "v")
		if time.Since(start) > time.Second {
			c.t.Fatalf("a write took %s", time.Since(start))
		}
	}
}

// Whichever replicas stay, writes must not wait for the two that trail.
func TestScalingDownWaitsForLaggingReplicas(t *testing.T) {
	for _, slow := range [][]int{{2, 3}, {4, 5}, {2, 5}} {
		t.Run(fmt.Sprint(slow), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTrailingCluster(t, 5, 1, 2, 3, 4, 5)
				if c.leader(1, "S") != 1 {
					c.must(1, "$JS.API.STREAM.LEADER.STEPDOWN.S", `{"placement":{"preferred":"n1"}}`)
				}
				time.Sleep(time.Second)
				c.fallBehind(1, slow...)
				c.must(1, "$JS.API.STREAM.UPDATE.S", `{"name":"S","num_replicas":3}`)
				c.expectPromptWrites(1, time.Minute)
				if replicas := c.info(1, "S").Cluster.Replicas; len(replicas) != 2 {
					t.Errorf("%d followers remain, want 2", len(replicas))
				}
			})
		})
	}
}

// A transfer blocks writes until the successor has the whole log, so a leader that must go picks the current follower.
func TestRemovedLeaderSkipsTrailingFollower(t *testing.T) {
	for _, request := range []string{"SERVER.REMOVE", "STREAM.PEER.REMOVE.S"} {
		for slow := range 2 {
			t.Run(fmt.Sprint(request, "/", slow), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newTrailingCluster(t, 3, 1, 2, 3, 4)
					leader, followers := c.leader(1, "S"), c.info(1, "S").Cluster.Replicas
					trailing, current := int(followers[slow].Name[1]-'0'), int(followers[1-slow].Name[1]-'0')
					c.fallBehind(leader, trailing)
					time.Sleep(time.Second)
					const operator = 0
					c.conns[operator] = c.conns[current]
					if request == "SERVER.REMOVE" {
						c.conns[operator], _ = c.connect(current, nats.UserInfo("admin", "pw"))
					}
					c.must(operator, "$JS.API."+request, fmt.Sprintf(`{"peer":"n%d"}`, leader))
					c.expectPromptWrites(current, 10*time.Second)
					if got := c.leader(current, "S"); got != current {
						t.Errorf("n%d leads, want n%d", got, current)
					}
				})
			})
		}
	}
}

// A server gets its leaderships back a minute after a restart, but not before it has the log.
func TestLeadershipReturnsOnceServerIsCurrent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrailingCluster(t, 3, 1, 2, 3)
		preferred := c.leader(1, "S")
		c.stop(preferred)
		time.Sleep(5 * time.Second)
		leader := c.leader(preferred%3+1, "S")
		c.start(preferred, slowConfig, 1, 2, 3)
		time.Sleep(55 * time.Second)
		c.fallBehind(leader, preferred)
		c.expectPromptWrites(leader, 2*time.Minute)
		if got := c.leader(leader, "S"); got != preferred {
			t.Errorf("n%d leads, want n%d", got, preferred)
		}
	})
}

func TestTrailingFollowerIsNotReportedAsCurrent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrailingCluster(t, 3, 1, 2, 3)
		leader := c.leader(1, "S")
		trailing := leader%3 + 1
		expect := func(behind string) {
			t.Helper()
			for _, r := range c.info(leader, "S").Cluster.Replicas {
				if r.Current == (r.Name == behind) {
					t.Fatalf("%s has a lag of %d; current: %t", r.Name, r.Lag, r.Current)
				}
			}
		}
		c.fallBehind(leader, trailing)
		for end := time.Now().Add(20 * time.Second); time.Now().Before(end); {
			time.Sleep(1100 * time.Millisecond)
			expect(fmt.Sprint("n", trailing))
		}
		time.Sleep(time.Minute)
		expect("")
	})
}
