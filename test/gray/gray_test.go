//go:build linux

package gray

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var released = flag.String("released", "", "a released build to test instead of this tree's")

func TestMain(m *testing.M) {
	flag.Parse()
	if *released != "" {
		if err := os.Setenv("CLEAT_COMPAT_SERVER", *released+" server"); err != nil {
			panic(err)
		}
	}
	m.Run()
}

// The limits that docs/monitoring.md states under "Slow servers".
const (
	recoveryMax  = 15 * time.Second      // until every client works and is current; each fault lasts at least this long
	slowdownMax  = 2                     // of requests after that
	bulkDelayMax = 20 * time.Millisecond // for each request, while another bucket fills the links
)

const requestsPerRound = 4 // see requester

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

// start starts a cluster as "cleat init" configures it, with disks and links that can be made worse.
func start(t *testing.T, servers int, programs string) *cluster {
	c := &cluster{programs: programs}
	c.Cluster = process.Start(t, process.Options{Servers: servers, Networked: true,
		Prepare: func(s *process.Server) { c.disks = append(c.disks, mountDisk(t, s.Data())) }})
	c.createBuckets(t)
	return c
}

// createBuckets creates "orders" with three replicas. The other buckets have one on every server, and the first server
// leads them.
func (c *cluster) createBuckets(t *testing.T) {
	js, first := connect(t, c.Servers[0]), c.Servers[0].Name
	defer js.Conn().Close()
	create := func(name string, replicas int) {
		wait.For(t, "bucket "+name, func() error {
			_, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: name, Replicas: replicas})
			return err
		})
	}
	create("orders", 3)
	for _, name := range []string{"fleet", "jobs", "services", "files", "events"} {
		create(name, len(c.Servers))
		wait.For(t, "the leader of "+name, func() error {
			s, err := js.Stream(t.Context(), "KV_"+name)
			if err == nil && s.CachedInfo().Cluster.Leader != first {
				_, err = process.Output(c.Cleat(process.App, "cluster", "step-down", name, "--to", first))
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
	name         string
	inject       func(t *testing.T, c *cluster, victim int)
	finding      string // what "cluster check" must say, with the victim's name
	followerOnly bool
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
	{name: "narrow-link", followerOnly: true, finding: "server %s is not healthy", inject: func(_ *testing.T, c *cluster, victim int) {
		c.worsen(victim, process.Quality{Rate: 100_000})
	}},
}

// starve lets a server run for a tenth of the time.
func starve(t *testing.T, c *cluster, victim int) {
	repeat(t, func(context.Context) {
		_ = c.Servers[victim].Signal(syscall.SIGSTOP) // endure reports an exit.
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
	time.Sleep(recoveryMax)
	_, err := process.Output(c.Cleat(process.App, "kv", "get", "fleet", "web.version"))
	if err != nil {
		t.Error(err)
	}
	c.heal()
}

// roles names the victims by their index.
var roles = []string{"leader", "follower"}

func TestFaults(t *testing.T) {
	effort.Long(t)
	programs := buildPrograms(t)
	for _, n := range []int{3, 5} {
		for _, f := range faults {
			for victim, role := range roles {
				if victim > 0 || !f.followerOnly {
					t.Run(fmt.Sprintf("%d/%s/%s", n, f.name, role), func(t *testing.T) { start(t, n, programs).endure(t, f, victim) })
				}
			}
		}
	}
}

// endure reports its measurements even if they miss the limits, so that releases can be compared.
func (c *cluster) endure(t *testing.T, f fault, victim int) {
	clients := c.startClients(t, victim)
	before, err := clients.latency(15, 15*time.Second)
	check(t, err)
	limit := slowdownMax * before

	defer c.heal()
	end := time.Now().Add(recoveryMax)
	f.inject(t, c, victim)
	injected := time.Now()
	recovered := wait.Poll(recoveryMax, func() error {
		if took, err := clients.latency(3, 3*time.Second); err != nil || took > limit {
			return fmt.Errorf("a round takes %s instead of %s (%v)", took, before, err)
		}
		return clients.current()
	})
	recovery := time.Since(injected)
	time.Sleep(time.Until(end))
	after, err := clients.latency(15, 15*time.Second)
	err = errors.Join(recovered, err, clients.current())

	lost := clients.lostLocks(t)
	t.Logf("result: recovered=%t after=%.1fs round=%s before=%s lost_locks=%d",
		recovered == nil, recovery.Seconds(), formatRound(after), formatRound(before), lost)
	if err != nil || recovery > recoveryMax || after > limit || lost > 0 {
		t.Errorf("want recovery within %s, rounds within %s and no lost lock (%v)", recoveryMax, limit, err)
	}
	for i, s := range c.Servers {
		if s.Exited() || i != victim && strings.Contains(s.Log(), "because this server is not keeping up") {
			t.Errorf("%s has exited, or disconnected clients without a fault", s.Name)
		}
	}
	if f.finding != "" {
		out, _ := process.Output(c.Cleat(process.Admin, "cluster", "check", "-s", c.Servers[2].URL())) // It exits with the severity.
		if !strings.Contains(out, fmt.Sprintf(f.finding, c.Servers[victim].Name)) || strings.Contains(out, "no leader") {
			t.Errorf("cluster check does not name the cause:\n%s", out)
		}
	}
}

// formatRound formats a result of clients.latency.
func formatRound(d time.Duration) string {
	if d == 0 {
		return "fails"
	}
	return d.Round(time.Millisecond).String()
}
