package node

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/sim/simfs"
)

// grayCluster has disks that can hang and links that can break. Its bucket B is on servers 1 to 3, and server 1 leads it.
type grayCluster struct {
	leaseCluster
	resumed chan struct{}
}

const grayConfig = `jetstream { store_dir: "/data" }`

func runGray(t *testing.T, servers int, test func(*testing.T, *grayCluster)) {
	runGrayWith(t, servers, grayConfig, test)
}

func runGrayWith(t *testing.T, servers int, config string, test func(*testing.T, *grayCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &grayCluster{leaseCluster{newTestCluster(t)}, make(chan struct{})}
		c.partition, c.replaceAfter = new(partition), time.Minute
		defer c.partition.heal()
		defer c.resume()
		for i := 1; i <= servers; i++ {
			c.disks[i] = simfs.New(uint64(i), simfs.Journal)
			c.start(i, config, 1, 2, 3)
			if i == 3 {
				time.Sleep(10 * time.Second)
				c.create(jetstream.KeyValueConfig{Bucket: "B", Replicas: 3})
			}
		}
		_ = c.ask(1, &nats.Msg{Subject: "$JS.API.STREAM.LEADER.STEPDOWN.KV_B", Data: []byte(`{"placement":{"preferred":"n1"}}`)}, new(struct{}))
		c.put(1, "old")
		time.Sleep(10 * time.Second)
		test(t, c)
	})
}

func (c *grayCluster) server(i int) *cluster.Cluster {
	s, _ := c.opened.Load(i)
	return s.(*cluster.Cluster)
}

func (c *grayCluster) create(cfg jetstream.KeyValueConfig) {
	_, js := c.connect(2)
	_, err := js.CreateKeyValue(c.t.Context(), cfg)
	c.check(err)
}

// hang blocks the fsyncs of the servers' logs. Other files are synced under a mutex, which would stop the fake clock.
func (c *grayCluster) hang(servers ...int) {
	resumed := c.resumed
	for _, i := range servers {
		c.disks[i].(*simfs.FS).SetHook(func(op simfs.Op) error {
			if strings.HasPrefix(op.Kind, "sync") && strings.Contains(op.Path, "/wal/") {
				<-resumed
			}
			return nil
		})
	}
}

func (c *grayCluster) resume() {
	close(c.resumed)
	c.resumed = make(chan struct{})
}

func (c *grayCluster) put(i int, value string) {
	c.t.Helper()
	c.check(c.ask(i, &nats.Msg{Subject: "$KV.B.k", Data: []byte(value)}, new(struct{})))
}

func (c *grayCluster) expectValue(i int, want string) {
	c.t.Helper()
	nc, _ := c.connect(i)
	defer nc.Close()
	m, err := nc.RequestWithContext(c.timeout(time.Second), "$JS.API.DIRECT.GET.KV_B.$KV.B.k", nil)
	c.check(err)
	if string(m.Data) != want {
		c.t.Fatalf("n%d returned %q %v, want %q", i, m.Data, m.Header, want)
	}
}

func (c *grayCluster) expectDelivery(sub *nats.Subscription, want string) {
	c.t.Helper()
	for ctx := c.timeout(5 * time.Second); ; {
		m, err := sub.NextMsgWithContext(ctx)
		c.check(err)
		if string(m.Data) == want {
			return
		}
	}
}

func (c *grayCluster) expectLogged(texts ...string) {
	c.t.Helper()
	for _, text := range texts {
		if !strings.Contains(c.logged(), text) {
			c.t.Errorf("the log lacks %s", text)
		}
	}
}

// With slow_server: report, a faulty server says so, and keeps its clients and its readiness.
func TestSlowServerOnlyReports(t *testing.T) {
	for _, mode := range []string{"sideline", "report"} {
		runGrayWith(t, 3, grayConfig+"\nkv { slow_server: "+mode+" }", func(t *testing.T, c *grayCluster) {
			watcher, _ := c.rawWatch(3, "B")
			c.disks[3].(*simfs.FS).SetHook(func(op simfs.Op) error {
				if strings.HasPrefix(op.Kind, "sync") && strings.Contains(op.Path, "/wal/") {
					time.Sleep(600 * time.Millisecond)
				}
				return nil
			})
			for range 30 {
				c.put(1, "new")
				time.Sleep(time.Second)
			}
			c.disks[3].(*simfs.FS).SetHook(nil)
			stays := mode == "report"
			c.expectOpen(stays, map[string]*nats.Conn{"watcher": watcher})
			if n3 := c.server(3); n3.Impairment() == nil || (n3.Serving() == nil) != stays {
				t.Errorf("%s: impairment %v, readiness %v", mode, n3.Impairment(), n3.Serving())
			}
			c.expectLogged("Server is not keeping up")
		})
	}
}

func TestHungDiskIsNoWorseThanACrash(t *testing.T) {
	for _, hung := range []int{1, 3} {
		runGray(t, 3, func(t *testing.T, c *grayCluster) {
			watcher, sub := c.rawWatch(hung, "B")
			plain, _ := c.connect(hung)
			c.hang(hung)
			if err := c.server(hung).ProbeDisk(); !errors.Is(err, cluster.ErrDiskStalled) {
				t.Errorf("the probe of an idle hung disk returned %v", err)
			}
			time.Sleep(5 * time.Second)
			c.expectOpen(false, map[string]*nats.Conn{"watcher": watcher})
			if err := c.server(hung).Serving(); err == nil || !strings.Contains(err.Error(), "fsync") || c.leader() == hung {
				t.Errorf("n%d leads, and the readiness of n%d is %v", c.leader(), hung, err)
			}

			// A client that knows no other server is served through the leader, after Raft has stopped sending entries.
			watcher, sub = c.resubscribe(hung, sub.Subject)
			_, js := c.connect(hung)
			for n := range 300 {
				_, err := js.Publish(t.Context(), "$KV.B.k", fmt.Append(nil, n))
				c.check(err)
			}
			c.expectValue(hung, "299")
			c.expectDelivery(sub, "299")
			c.expect(hung, "k")

			// It cannot create a bucket there, but gets a definite error and is moved.
			m, err := js.Conn().RequestWithContext(c.timeout(time.Second), "$JS.API.STREAM.CREATE.S", []byte(`{"name":"S"}`))
			c.check(err)
			if m.Header.Get(api.HeaderIsolated) == "" {
				t.Errorf("creating a stream: %s", m.Data)
			}
			for n := range 3 {
				c.create(jetstream.KeyValueConfig{Bucket: fmt.Sprint("SINGLE", n)})
				c.check(c.ask(2, &nats.Msg{Subject: fmt.Sprintf("$KV.SINGLE%d.k", n)}, new(struct{})))
			}
			time.Sleep(6 * time.Second)
			c.expectOpen(false, map[string]*nats.Conn{"creator": js.Conn()})

			c.resume()
			time.Sleep(10 * time.Second)
			c.check(c.server(hung).Serving())
			c.expectOpen(true, map[string]*nats.Conn{"plain": plain, "returned": watcher})
			c.expectLogged(fmt.Sprintf(`is not keeping up" on=2 server=n%d`, hung), "Disk stall ended", "Server is keeping up again")
		})
	}
}

func TestStaggeredStallKeepsLeaderAndLeases(t *testing.T) {
	runGray(t, 3, func(t *testing.T, c *grayCluster) {
		id := c.grant("held")
		c.hang(1)
		c.put(1, "new")
		time.Sleep(400 * time.Millisecond)
		c.hang(2, 3)
		for n := range 15 {
			time.Sleep(time.Second)
			c.check(c.renew(1+n%3, id))
			c.expectValue(1+n%3, "new")
			c.check(c.server(1 + n%3).Serving())
		}
	})
}

// The replica checkpoints an entry that never reaches its log. Its server then stops without the disk, and loses power.
func TestStopAndRestartAheadOfTheLog(t *testing.T) {
	runGray(t, 3, func(t *testing.T, c *grayCluster) {
		c.hang(3)
		c.put(1, "new")
		time.Sleep(time.Second)
		m := c.server(3).Stream("$G", "KV_B").Machine()
		c.check(m.Checkpoint())
		if m.State().LastSeq != 2 {
			t.Fatal("the replica waits for its disk")
		}
		c.stopError = cluster.ErrDiskStalled
		c.stop(3)
		c.stopError, c.disks[3] = nil, c.disks[3].(*simfs.FS).CrashClone(simfs.Nothing, 1)
		c.resume()
		time.Sleep(time.Second)
		c.start(3, grayConfig, 1, 2, 3)
		time.Sleep(5 * time.Second)
		c.stop(1)
		c.expectValue(3, "new")
		c.put(3, "newer")
		if strings.Contains(c.logged(), "level=ERROR") {
			t.Error("a server logged an error")
		}
	})
}

func TestHungReplicaIsRebuiltAfterReplaceAfter(t *testing.T) {
	runGray(t, 4, func(t *testing.T, c *grayCluster) {
		c.hang(3)
		c.put(1, "new")
		for _, want := range []bool{true, false} {
			time.Sleep(45 * time.Second)
			if got := slices.Contains(c.server(1).Stream("$G", "KV_B").Servers(), c.server(3).ServerID()); got != want {
				t.Fatalf("the hung server has a replica: %t, want %t", got, want)
			}
		}
	})
}

func TestBrokenLinkMovesTheLeaderOrElseTheClients(t *testing.T) {
	runGray(t, 3, func(t *testing.T, c *grayCluster) {
		c.create(jetstream.KeyValueConfig{Bucket: "ON1", Placement: &jetstream.Placement{Tags: []string{"n1"}}})
		watcher, sub := c.rawWatch(3, "B")
		stranded := c.watch(3, "ON1")
		c.partition.cut([2]int{1, 3})
		time.Sleep(5 * time.Second)
		c.put(3, "new")
		c.expectDelivery(sub, "new")
		time.Sleep(10 * time.Second)
		c.expectOpen(true, map[string]*nats.Conn{"watcher": watcher})
		c.expectOpen(false, map[string]*nats.Conn{"stranded": stranded})
		c.partition.heal()
		time.Sleep(5 * time.Second)
		c.expectLogged(`broken" on=3 server=n1 reached_by=n2`, "Link to server works again")
	})
}
