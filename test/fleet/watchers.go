package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/load"
)

var watcherFleet = benchmark{
	systems: "cleat,nats",
	columns: []string{
		"all watching after, s", "put to last delivery, p50, ms", "max, ms", "server CPU per delivery, µs",
		"memory per watcher, KiB", "all current after a kill, s",
	},
	measure: measureWatchers,
}

const (
	connectors = 32 // goroutines that connect watchers
	currentMax = 3 * time.Minute
)

// fleet is a set of watchers of one bucket, each on its own connection of the Go client.
type fleet struct {
	watchers []watcher
	waiting  atomic.Pointer[wait]
}

type watcher struct {
	nc       *nats.Conn
	revision atomic.Uint64 // the highest one received
	counted  atomic.Pointer[wait]
}

// wait counts the watchers that have not received a revision yet.
type wait struct {
	revision uint64
	behind   atomic.Int64
	done     chan struct{}
}

func measureWatchers(s system) (row []string, err error) {
	c, err := load.OpenCluster(s.command, s.extra, *keys)
	if err != nil {
		return nil, err
	}
	f := &fleet{watchers: make([]watcher, *watchers)}
	defer func() {
		err = errors.Join(err, c.Close()) // First, so that the servers need not remove each watcher.
		f.close()
	}()
	_, idle := c.Usage()
	began := time.Now()
	if err := f.connect(c); err != nil {
		return nil, err
	}
	if err := f.deliver(c, 0); err != nil {
		return nil, err
	}
	connected := time.Since(began)
	time.Sleep(time.Second) // Both servers have deferred work for a new watcher.

	cpuBefore, _ := c.Usage()
	took := make([]time.Duration, *puts)
	for i := range took {
		began = time.Now()
		if err := f.deliver(c, i); err != nil {
			return nil, err
		}
		took[i] = time.Since(began)
		time.Sleep(50 * time.Millisecond)
	}
	slices.Sort(took)
	cpu, memory := c.Usage()

	leader, err := c.Leader()
	if err != nil {
		return nil, err
	}
	var victim int
	if _, err := fmt.Sscanf(leader.Leader, "n%d", &victim); err != nil {
		return nil, fmt.Errorf("unexpected leader %q: %w", leader.Leader, err)
	}
	began = time.Now()
	c.Servers[victim].Kill()
	var recovered string
	if err := f.deliver(c, 0); err != nil {
		recovered = err.Error()
	} else {
		recovered = fmt.Sprintf("%.1f", time.Since(began).Seconds())
	}
	return []string{
		fmt.Sprintf("%.1f", connected.Seconds()), milliseconds(load.Percentile(took, 500)), milliseconds(slices.Max(took)),
		microsecondsEach(cpu-cpuBefore, int64(*puts**watchers)), fmt.Sprintf("%.1f", float64(memory-idle)/1024/float64(*watchers)), recovered,
	}, nil
}

// connect starts the watchers, spread over the servers.
func (f *fleet) connect(c *load.Cluster) error {
	errs := make([]error, connectors)
	var wg sync.WaitGroup
	for first := range connectors {
		wg.Go(func() {
			for i := first; i < len(f.watchers) && errs[first] == nil; i += connectors {
				errs[first] = f.watch(&f.watchers[i], c.Servers[i%len(c.Servers)].URL(), c.Bucket.Bucket())
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// watch returns once the watcher has the initial values. The client keeps its default reconnect behavior.
func (f *fleet) watch(w *watcher, url, bucket string) (err error) {
	w.nc, err = nats.Connect(url, nats.Timeout(30*time.Second), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if err != nil {
		return fmt.Errorf("connect a watcher (each needs a file descriptor; see ulimit -n): %w", err)
	}
	js, err := jetstream.New(w.nc, jetstream.WithDefaultTimeout(time.Minute))
	if err != nil {
		return err
	}
	kv, err := js.KeyValue(context.Background(), bucket)
	if err != nil {
		return err
	}
	updates, err := kv.WatchAll(context.Background())
	if err != nil {
		return err
	}
	initial := make(chan struct{})
	go func() { // Ends when the connection is closed.
		for e := range updates.Updates() {
			if e == nil {
				close(initial)
				continue
			}
			w.revision.Store(e.Revision())
			w.count(f.waiting.Load())
		}
	}()
	select {
	case <-initial:
		return nil
	case <-time.After(currentMax):
		return fmt.Errorf("a watcher has no initial values after %s", currentMax)
	}
}

// count takes the watcher off a wait, once, if it has the revision.
func (w *watcher) count(t *wait) {
	if t != nil && w.revision.Load() >= t.revision && w.counted.Swap(t) != t && t.behind.Add(-1) == 0 {
		close(t.done)
	}
}

// deliver puts the i-th key and waits until every watcher has received that revision.
func (f *fleet) deliver(c *load.Cluster, i int) error {
	revision, err := c.Put(load.Key(i % *keys))
	if err != nil {
		return err
	}
	t := &wait{revision: revision, done: make(chan struct{})}
	t.behind.Store(int64(len(f.watchers)))
	f.waiting.Store(t)
	for i := range f.watchers {
		f.watchers[i].count(t)
	}
	select {
	case <-t.done:
		return nil
	case <-time.After(currentMax):
		return fmt.Errorf("%d watchers are behind after %s", t.behind.Load(), currentMax)
	}
}

func (f *fleet) close() {
	for i := range f.watchers {
		f.watchers[i].nc.Close()
	}
}
