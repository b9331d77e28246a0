//go:build linux

package gray

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/lockledger"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	overloadFor = flag.Duration("for", 10*time.Minute, "how long TestOverload runs")
	hogs        = flag.Int("hogs", 8*runtime.NumCPU(), "how many busy processes TestOverload starts")
)

// unevenTimeout is the time for 15 rounds. With a distant leader, each takes about seven round trips.
const unevenTimeout = 30 * time.Second

// unevenness is a difference between healthy servers.
type unevenness struct {
	name     string
	inject   func(t *testing.T, c *cluster, victim int)
	early    bool          // it exists before the clients start
	delayMax time.Duration // for each request, if the manual states one
}

var unevennesses = []unevenness{
	{name: "30ms-disk", inject: func(_ *testing.T, c *cluster, victim int) { c.disks[victim].set(30 * time.Millisecond) }},
	{name: "distant", inject: moveAway, early: true},
	{name: "changed-route", inject: moveAway},
	{name: "short-stall", inject: func(_ *testing.T, c *cluster, victim int) {
		c.disks[victim].set(hung)
		time.Sleep(5 * time.Second)
		c.heal()
		time.Sleep(5 * time.Second) // The server may be unready until the fault has faded.
	}},
	{name: "bulk-load", inject: loadInBulk, delayMax: bulkDelayMax},
}

// moveAway gives a server a round trip of 130 ms.
func moveAway(_ *testing.T, c *cluster, victim int) {
	c.worsen(victim, process.Quality{Delay: 65 * time.Millisecond})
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

func TestUneven(t *testing.T) {
	effort.Long(t)
	programs := buildPrograms(t)
	t.Setenv("CLEAT_REPLACE_AFTER", "10s")
	for _, n := range []int{3, 5} {
		for _, u := range unevennesses {
			for victim, role := range roles {
				t.Run(fmt.Sprintf("%d/%s/%s", n, u.name, role), func(t *testing.T) { start(t, n, programs).tolerate(t, u, victim) })
			}
		}
	}
}

func (c *cluster) tolerate(t *testing.T, u unevenness, victim int) {
	defer c.heal()
	replicas := c.replicas(t)
	if u.early {
		u.inject(t, c, victim)
	}
	clients := c.startClients(t, victim)
	before, err := clients.latency(15, unevenTimeout)
	check(t, err)
	if !u.early {
		u.inject(t, c, victim)
	}
	var unready error
	for end := time.Now().Add(recoveryMax); time.Now().Before(end); time.Sleep(time.Second) {
		for _, s := range c.Servers {
			if _, err := s.Get("/healthz?js-server-only=true"); err != nil {
				unready = fmt.Errorf("%s: %w", s.Name, err)
			}
		}
	}
	after, err := clients.latency(15, unevenTimeout)
	err = errors.Join(err, clients.current())
	c.heal()
	moved, lost := c.checkUnmoved(t, clients, replicas), clients.lostLocks(t)
	t.Logf("result: moved=%t unready=%t round=%s before=%s lost_locks=%d", moved != nil, unready != nil, formatRound(after), formatRound(before), lost)
	if err = errors.Join(err, unready, moved); err != nil || lost > 0 {
		t.Errorf("%d locks lost (%v)", lost, err)
	}
	if limit := before + requestsPerRound*u.delayMax; u.delayMax > 0 && after > limit {
		t.Errorf("want rounds within %s", limit)
	}
}

// replicas returns the sorted servers of the bucket "orders".
func (c *cluster) replicas(t *testing.T) (names []string) {
	js := connect(t, c.Servers[0])
	defer js.Conn().Close()
	s, err := js.Stream(t.Context(), "KV_orders")
	check(t, err)
	for _, r := range s.CachedInfo().Cluster.Replicas {
		names = append(names, r.Name)
	}
	return slices.Sorted(slices.Values(append(names, s.CachedInfo().Cluster.Leader)))
}

// checkUnmoved returns an error if a client or one of the replicas has moved.
func (c *cluster) checkUnmoved(t *testing.T, clients *clients, replicas []string) error {
	for i, s := range c.Servers {
		if clients.requesters[i].js.Conn().Stats().Reconnects > 0 || strings.Contains(s.Log(), "Disconnected clients") {
			return fmt.Errorf("clients of %s moved", s.Name)
		}
	}
	if now := c.replicas(t); !slices.Equal(replicas, now) {
		return fmt.Errorf("the replicas moved from %v to %v", replicas, now)
	}
	return nil
}

var termMetric = regexp.MustCompile(`(?m)^raft_group_term\{.*group="([^"]*)".*\} (\d+)$`)

// terms returns the highest Raft term of each group. Every election raises it by one, whether or not it finds a leader.
func (c *cluster) terms(t *testing.T) map[string]int {
	terms := map[string]int{}
	for _, s := range c.Servers {
		var page string
		wait.For(t, "the metrics of "+s.Name, func() (err error) {
			page, err = s.Get("/metrics")
			return err
		})
		for _, m := range termMetric.FindAllStringSubmatch(page, -1) {
			term, err := strconv.Atoi(m[2])
			check(t, err)
			terms[m[1]] = max(terms[m[1]], term)
		}
	}
	if len(terms) == 0 {
		t.Fatal("the metrics have no Raft terms")
	}
	return terms
}

// An overloaded machine slows all servers, which is no reason to move anything or to lose a lock.
func TestOverload(t *testing.T) {
	effort.Long(t)
	c := &cluster{programs: buildPrograms(t)}
	t.Setenv("CLEAT_REPLACE_AFTER", "30s")
	c.Cluster = process.Start(t, process.Options{Servers: 5})
	c.createBuckets(t)
	clients, replicas := c.startClients(t, 0), c.replicas(t)
	locks := lockledger.New(t, c.Env(process.App), "jobs")
	locks.Add(lockledger.Contender{Form: lockledger.Library, Key: "contended", TTL: 10 * time.Second, Hold: 5 * time.Second})
	locks.Add(lockledger.Contender{Form: lockledger.Command, Key: "contended", TTL: 10 * time.Second, Hold: 5 * time.Second})
	locks.AwaitTurns()
	before := c.terms(t)
	var busy []*process.Program
	for range *hogs {
		busy = append(busy, process.Background(t, exec.Command("sh", "-c", "while :; do :; done")))
	}
	time.Sleep(*overloadFor)
	for _, p := range busy {
		p.Kill()
	}
	wait.For(t, "the clients", clients.current)
	elections := 0
	for group, term := range c.terms(t) {
		elections += term - before[group]
	}
	t.Logf("result: elections=%d groups=%d hogs=%d duration=%s", elections, len(before), *hogs, *overloadFor)
	locks.AwaitTurns()
	if lost := clients.lostLocks(t) + locks.Finish().Lost; lost > 0 {
		t.Errorf("%d locks lost", lost)
	}
	check(t, c.checkUnmoved(t, clients, replicas))
}
