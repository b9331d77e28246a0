package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor/system"
)

// testCluster runs whole servers in a synctest bubble. Server i is named n<i> and has the address 10.0.0.<i>.
type testCluster struct {
	t     *testing.T
	wires *network
	disks map[int]vfs.FS
	stops map[int]func()

	logKept      uint64        // see World.LogKept
	replaceAfter time.Duration // 0 keeps the default
	minReplicas  int           // used if the configuration has none; 1 gives a bucket the count that it asks for
	stopError    error         // what Run must return when a server is stopped

	checker system.Checker // see Options.Check

	partition *partition // nil: the servers connect directly

	adjust func(server int, w *World) // may be nil

	opened  sync.Map // *cluster.Cluster by server
	brokers sync.Map // *broker.Broker by server

	mu  sync.Mutex
	log strings.Builder
}

func newTestCluster(t *testing.T) *testCluster {
	// nats.go pools its timers, and one from another synctest bubble is a fatal error. Two collections empty the pool.
	runtime.GC()
	runtime.GC()
	c := &testCluster{t: t, wires: &network{listeners: map[string]*listener{}}, disks: map[int]vfs.FS{}, stops: map[int]func(){}, minReplicas: 1}
	t.Cleanup(func() {
		for i := range c.stops {
			c.stop(i)
		}
		if t.Failed() {
			t.Log(c.logged())
		}
	})
	return c
}

func (c *testCluster) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.Write(b)
}

func (c *testCluster) logged() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.log.String()
}

// start starts server i with routes to the given servers, and further configuration.
func (c *testCluster) start(i int, more string, routes ...int) {
	c.t.Helper()
	var urls []string
	for _, r := range routes {
		urls = append(urls, fmt.Sprintf(`"nats://10.0.0.%d:6222"`, r))
	}
	c.startStandalone(i, fmt.Sprintf("cluster { name: C, listen: \"10.0.0.%d:6222\", routes: [%s] }\n%s", i, strings.Join(urls, ", "), more))
}

// startStandalone starts server i with the configuration in more, and adds no cluster block.
func (c *testCluster) startStandalone(i int, more string) {
	c.t.Helper()
	path := filepath.Join(c.t.TempDir(), "server.conf")
	text := fmt.Sprintf("server_name: n%d\nlisten: \"10.0.0.%[1]d:4222\"\nserver_tags: [n%[1]d]\n%s\n", i, more)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		c.t.Fatal(err)
	}
	flags, err := config.ParseFlags("cleat", []string{"-c", path})
	if err != nil {
		c.t.Fatal(err)
	}
	cfg, err := config.Load(flags)
	if err != nil {
		c.t.Fatal(err)
	}
	cfg.KV.MinReplicas = cmp.Or(cfg.KV.MinReplicas, c.minReplicas)
	if c.replaceAfter != 0 {
		cfg.Cluster.ReplaceAfter = c.replaceAfter
	}
	if c.disks[i] == nil {
		c.disks[i] = vfs.NewMem()
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	o := Options{
		Flags: flags, Config: cfg, Check: c.checker, Log: Log{Logger: slog.New(slog.NewTextHandler(c, nil)).With("on", i)},
		World: World{FS: c.disks[i], ListenOn: c.wires.Listen, Dial: c.partition.dialFrom(c.wires, i), LogKept: c.logKept, ShardsPerAccount: 3},
	}
	if c.adjust != nil {
		c.adjust(i, &o.World)
	}
	o.World.Opened = func(b *broker.Broker, cl *cluster.Cluster) {
		c.brokers.Store(i, b)
		c.opened.Store(i, cl)
	}
	go func() { ended <- Run(ctx, o) }()
	c.stops[i] = func() {
		cancel()
		if err := <-ended; !errors.Is(err, c.stopError) {
			c.t.Errorf("n%d: %v", i, err)
		}
	}
	time.Sleep(7 * time.Millisecond) // Otherwise the servers tick in lockstep and split their votes.
}

func (c *testCluster) stop(i int) {
	c.stops[i]()
	delete(c.stops, i)
}

func (c *testCluster) connect(i int, options ...nats.Option) (*nats.Conn, jetstream.JetStream) {
	c.t.Helper()
	nc, err := nats.Connect(fmt.Sprintf("nats://10.0.0.%d:4222", i), append([]nats.Option{nats.SetCustomDialer(dialer{c.wires}), nats.NoReconnect()}, options...)...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		c.t.Fatal(err)
	}
	return nc, js
}
