//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
)

const (
	fleetKeys     = 100
	registerEvery = 5
	fleetChanges  = 9
	fleetTimeout  = 3 * time.Minute // for all clients to start, or to receive a change

	// fleetIdleFor spans several heartbeats and lease renewals of each client.
	fleetIdleFor = 20 * time.Second
)

// fleetWorkload measures clients that each have a connection and a view. Every fifth also has a registration.
func fleetWorkload(clients int) *workload {
	return &workload{
		name: fmt.Sprint("fleet-", clients), servers: 3, secure: true, fleet: clients, without: peers,
		bucket: map[string]string{"cleat.audit": "true", "cleat.retain": "24h"},
		steps:  []step{{"idle", fleetIdle}, {"change", fleetChange}, {"failover", fleetFailover}},
	}
}

// fleetTable shows each figure for both sizes of the fleet.
func fleetTable() table {
	t := table{name: "fleet"}
	for _, r := range []row{
		newRow("Idle CPU per client and second, µs", "idle", cpu),
		newRow("Memory, MiB", "idle", memory),
		newRow("Added memory per client, KiB", "idle", memoryEach),
		newRow("CPU per client for a change, µs", "change", cpu),
		newRow("Until all have a change, ms", "change", wait),
		newRow("The same after the leader is killed, ms", "failover", wait),
	} {
		for _, clients := range []int{smallFleet, largeFleet} {
			title := fmt.Sprintf("%s (%s clients)", r.title, figure(float64(clients)))
			t.rows = append(t.rows, newRow(title, fmt.Sprintf("fleet-%d/%s", clients, r.step), r.metric))
		}
	}
	return t
}

// fleet is the running clients of a trial.
type fleet struct {
	writer   jetstream.KeyValue
	conns    []*nats.Conn // the last one is the writer's
	views    []*cleatkv.View
	members  []*cleatkv.Registration // nil for most clients
	emptyMiB float64                 // the servers' memory before the clients connected
	changes  int
}

// start writes the keys and starts the clients. The caller calls close, also after an error.
func (f *fleet) start(c *cluster) error {
	ctx, cancel := context.WithTimeout(context.Background(), fleetTimeout)
	defer cancel()
	n := c.workload.fleet
	f.conns, f.views, f.members = make([]*nats.Conn, n+1), make([]*cleatkv.View, n), make([]*cleatkv.Registration, n)
	js, err := f.connect(c, n, c.clients...)
	if err != nil {
		return err
	}
	if f.writer, err = js.KeyValue(ctx, bucket); err != nil {
		return err
	}
	for key := range fleetKeys {
		if _, err := f.writer.Put(ctx, fmt.Sprint("config.", key), make([]byte, valueBytes)); err != nil {
			return err
		}
	}
	f.emptyMiB = c.mib("VmRSS")
	return inParallel(n, func(i int) error { return f.join(ctx, c, i) })
}

func (f *fleet) connect(c *cluster, i int, servers ...string) (_ jetstream.JetStream, err error) {
	f.conns[i], err = nats.Connect(strings.Join(servers, ","), cleatkv.Failover(), nats.Secure(c.tls), nats.Timeout(10*time.Second),
		nats.UserInfo(appUser, password), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if err != nil {
		return nil, err
	}
	return jetstream.New(f.conns[i])
}

// moveWriter reconnects the writer to the given server.
func (f *fleet) moveWriter(c *cluster, server int) error {
	i := len(f.conns) - 1
	f.conns[i].Close()
	js, err := f.connect(c, i, c.clients[server])
	if err == nil {
		f.writer, err = js.KeyValue(context.Background(), bucket)
	}
	return err
}

func (f *fleet) join(ctx context.Context, c *cluster, i int) error {
	js, err := f.connect(c, i, c.clients...)
	if err != nil {
		return err
	}
	b, err := cleatkv.Open(ctx, js, bucket)
	if err != nil {
		return err
	}
	if f.views[i], err = b.View(ctx, "config.>"); err == nil && i%registerEvery == 0 {
		f.members[i], err = b.Register(ctx, fmt.Sprint("members.", i), []byte("up"))
	}
	return err
}

func (f *fleet) close() {
	var all sync.WaitGroup
	for _, nc := range f.conns {
		nc.Close()
	}
	for i, view := range f.views {
		if view != nil {
			all.Go(view.Close)
		}
		if member := f.members[i]; member != nil {
			all.Go(func() { _ = member.Close() }) // The bucket is discarded.
		}
	}
	all.Wait()
}

// change puts a new value, and returns the time until every view has it.
func (f *fleet) change() (time.Duration, error) {
	f.changes++
	start, want := time.Now(), fmt.Sprintf("%0*d", valueBytes, f.changes)
	if err := retry(fleetTimeout, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := f.writer.PutString(ctx, "config.0", want)
		return err
	}); err != nil {
		return 0, err
	}
	next := 0
	err := retry(fleetTimeout, func() error {
		for ; next < len(f.views); next++ {
			if got, _ := f.views[next].Snapshot().Get("config.0"); string(got) != want {
				return errors.Join(fmt.Errorf("view %d lacks the change", next), f.views[next].Err())
			}
		}
		return nil
	})
	return time.Since(start), err
}

// fleetIdle counts a second of one client as an operation.
func fleetIdle(t *trial) (metrics, error) {
	time.Sleep(fleetIdleFor / 4) // Let the servers finish the work of starting the clients.
	clients := len(t.fleet.views)
	m := t.meter(func() int64 {
		time.Sleep(fleetIdleFor)
		return int64(clients) * int64(fleetIdleFor/time.Second)
	})
	m[memoryEach] = (m[memory] - t.fleet.emptyMiB) * 1024 / float64(clients)
	return m, nil
}

// fleetChange counts the delivery to one client as an operation, and reports the median time of a change.
func fleetChange(t *trial) (m metrics, err error) {
	var waits []float64
	m = t.meter(func() int64 {
		for err == nil && len(waits) < fleetChanges {
			var took time.Duration
			took, err = t.fleet.change()
			waits = append(waits, milliseconds(took))
		}
		return int64(len(waits) * len(t.fleet.views))
	})
	slices.Sort(waits)
	m[wait] = median(waits)
	return m, err
}

// fleetFailover kills the leader, which also serves a third of the clients, and measures the next change. All
// registrations must recover too.
func fleetFailover(t *trial) (metrics, error) {
	leader, err := t.settledLeader()
	if err != nil {
		return nil, err
	}
	// A put that is sent to the killed server waits for its timeout, which would hide the time of the delivery.
	if err := t.fleet.moveWriter(t.cluster, (leader+1)%len(t.cluster.clients)); err != nil {
		return nil, err
	}
	t.cluster.servers[leader].Kill()
	took, err := t.fleet.change()
	for _, member := range t.fleet.members {
		if member != nil && err == nil {
			err = retry(fleetTimeout, member.Err)
		}
	}
	return metrics{wait: milliseconds(took)}, err
}
