//go:build linux

package gray

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	overloadFor = flag.Duration("for", 10*time.Minute, "how long TestOverload runs")
	hogs        = flag.Int("hogs", 8*runtime.NumCPU(), "how many busy processes TestOverload starts")
	slack       = flag.Duration("slack", 0, "added to the latency target, for a machine that is not idle")
)

// target is how soon every client must work and be current. Each fault lasts at least this long.
const target = 15 * time.Second

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type cluster struct {
	*process.Cluster
	disks    []*disk
	programs string
}

// everywhere lists the buckets with a replica on every server. The bucket "orders" has three.
var everywhere = []string{"fleet", "jobs", "services", "files"}

// reset waits until the cluster is healthy, recreates the buckets, and lets n0 lead them.
func (c *cluster) reset(t *testing.T) {
	for _, s := range c.Servers {
		wait.For(t, s.Name+" to be healthy", func() error {
			page, err := s.Get("/healthz?details=true")
			if strings.Contains(page, "warnings") {
				return fmt.Errorf("%s", page)
			}
			return err
		})
	}
	js, err := jetstream.New(c.Servers[0].Connect(t))
	check(t, err)
	for _, name := range append([]string{"orders"}, everywhere...) {
		_ = js.DeleteKeyValue(t.Context(), name) // It does not exist at first.
		wait.For(t, "bucket "+name, func() error {
			if name == "orders" {
				_, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: name, Replicas: 3})
				return err
			}
			if _, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: name, Replicas: len(c.Servers)}); err != nil {
				return err
			}
			s, err := js.Stream(t.Context(), "KV_"+name)
			if err == nil && s.CachedInfo().Cluster.Leader != "n0" {
				_, err = process.Output(c.Cleat("", "cluster", "step-down", name, "--to", "n0"))
			}
			return err
		})
	}
}

func (c *cluster) heal() {
	c.Network.Heal()
	for _, d := range c.disks {
		d.set(normalSync)
	}
}

// worsen changes all links of a server.
func (c *cluster) worsen(server int, q process.Quality) {
	for other := range c.Servers {
		c.Network.Worsen(server, other, q)
		c.Network.Worsen(other, server, q)
	}
}

type fault struct {
	name    string
	inject  func(t *testing.T, c *cluster, victim int)
	finding string        // what "cluster check" must say, with the victim's name
	queuing time.Duration // latency that no move can avoid
}

var faults = []fault{
	{name: "hung-disk", finding: "server %s is not healthy: the disk", inject: func(_ *testing.T, c *cluster, victim int) {
		c.disks[victim].set(hung)
	}},
	{name: "slow-disk", finding: "server %s is not healthy: the disk", inject: func(_ *testing.T, c *cluster, victim int) {
		c.disks[victim].set(800 * time.Millisecond)
	}},
	{name: "cut-link", finding: "no connection to server %q", inject: func(_ *testing.T, c *cluster, victim int) {
		c.Network.Part(victim, victim+1)
	}},
	{name: "packet-loss", inject: func(_ *testing.T, c *cluster, victim int) { c.worsen(victim, process.Quality{Loss: 0.2}) }},
	{name: "starved", inject: starve},
	{name: "all-disks-stall", inject: stallAll},
	{name: "bulk-load", inject: loadInBulk, queuing: 30 * time.Millisecond},
}

// starve lets a server run for a tenth of the time.
func starve(t *testing.T, c *cluster, victim int) {
	repeat(t, func(context.Context) {
		_ = c.Servers[victim].Signal(syscall.SIGSTOP) // An exit fails the next reset.
		time.Sleep(270 * time.Millisecond)
		_ = c.Servers[victim].Signal(syscall.SIGCONT)
		time.Sleep(30 * time.Millisecond)
	})
}

// stallAll stalls every disk, the victim's first. Nothing can be written meanwhile, so it returns after the stall.
func stallAll(t *testing.T, c *cluster, victim int) {
	c.disks[victim].set(hung)
	time.Sleep(700 * time.Millisecond)
	for _, d := range c.disks {
		d.set(hung)
	}
	time.Sleep(target)
	_, err := process.Output(c.Cleat("", "kv", "get", "fleet", "web.version"))
	check(t, err)
	c.heal()
}

// loadInBulk fills links of 20 Mbit/s with one client's large values.
func loadInBulk(t *testing.T, c *cluster, victim int) {
	for i := range c.Servers {
		c.worsen(i, process.Quality{Rate: 2_500_000})
	}
	js, err := jetstream.New(c.Servers[victim].Connect(t))
	check(t, err)
	value := make([]byte, 1_000_000)
	_, _ = rand.Read(value)
	for i := range 8 {
		repeat(t, func(ctx context.Context) {
			_, _ = js.Publish(ctx, fmt.Sprint("$KV.files.", i), value) // Only the other clients are judged.
			time.Sleep(10 * time.Millisecond)
		})
	}
}

func TestFaults(t *testing.T) {
	effort.Long(t)
	programs := buildPrograms(t)
	for _, n := range []int{3, 5} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			c := &cluster{programs: programs}
			c.Cluster = process.Start(t, process.Options{Servers: n, Profile: process.Anonymous, Networked: true,
				Prepare: func(s *process.Server) { c.disks = append(c.disks, mountDisk(t, s.Data())) }})
			for _, f := range faults {
				for victim, role := range []string{"leader", "follower"} {
					t.Run(f.name+"/"+role, func(t *testing.T) { c.endure(t, f, victim) })
				}
			}
		})
	}
}

func (c *cluster) endure(t *testing.T, f fault, victim int) {
	c.reset(t)
	clients := c.startClients(t, victim)
	before, err := clients.latency(15)
	check(t, err)
	limit := 2*before + f.queuing + *slack

	defer c.heal()
	end := time.Now().Add(target)
	f.inject(t, c, victim)
	injected := time.Now()
	wait.For(t, "every client to work and be current", func() error {
		if took, err := clients.latency(3); err != nil || took > limit {
			return fmt.Errorf("a round takes %s instead of %s (%v)", took, before, err)
		}
		return clients.current()
	})
	recovery := time.Since(injected)
	time.Sleep(time.Until(end))
	after, err := clients.latency(15)
	check(t, err)
	check(t, clients.current())

	lost := clients.lostLocks(t)
	t.Logf("current after %.1f s; two puts and gets took %s before and %s afterward; %d of %d locks lost",
		recovery.Seconds(), before.Round(100*time.Microsecond), after.Round(100*time.Microsecond), lost, len(c.Servers)+1)
	if recovery > target || after > limit || lost > 0 {
		t.Errorf("want at most %s, %s and no lost lock", target, limit)
	}
	if f.finding != "" {
		out, _ := process.Output(c.Cleat("", "cluster", "check", "-s", c.Servers[2].URL())) // It exits with the severity.
		if !strings.Contains(out, fmt.Sprintf(f.finding, c.Servers[victim].Name)) || strings.Contains(out, "no leader") {
			t.Errorf("cluster check does not name the cause:\n%s", out)
		}
	}
}

// An overloaded machine slows all servers, which is no reason to move anything.
func TestOverload(t *testing.T) {
	effort.Long(t)
	c := &cluster{programs: buildPrograms(t)}
	t.Setenv("CLEAT_REPLACE_AFTER", "30s")
	c.Cluster = process.Start(t, process.Options{Servers: 5, Profile: process.Anonymous})
	c.reset(t)
	clients := c.startClients(t, 0)
	replicas := func() (names []string) {
		s, err := clients.requesters[0].js.Stream(t.Context(), "KV_orders")
		check(t, err)
		for _, r := range s.CachedInfo().Cluster.Replicas {
			names = append(names, r.Name)
		}
		return slices.Sorted(slices.Values(append(names, s.CachedInfo().Cluster.Leader)))
	}
	before := replicas()
	var busy []*process.Program
	for range *hogs {
		busy = append(busy, process.Background(t, exec.Command("sh", "-c", "while :; do :; done")))
	}
	time.Sleep(*overloadFor)
	for _, p := range busy {
		p.Kill()
	}
	wait.For(t, "the clients", clients.current)
	if after := replicas(); !slices.Equal(before, after) {
		t.Errorf("the replicas moved from %v to %v", before, after)
	}
	for i, s := range c.Servers {
		t.Logf("%s logged %d warnings about slow servers", s.Name, strings.Count(s.Log(), "Server is not keeping up"))
		if clients.requesters[i].js.Conn().Stats().Reconnects > 0 || strings.Contains(s.Log(), "Disconnected clients") {
			t.Errorf("clients of %s moved", s.Name)
		}
	}
	t.Logf("%d locks lost", clients.lostLocks(t))
}
