//go:build linux

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// coordinator is one connection of a library for locks and transactions.
type coordinator interface {
	// contender returns a function that takes locks.
	contender() (lockFunc, error)
	// increment adds 1 to each key in one transaction.
	increment(ctx context.Context, keys ...string) error
	// read reads the keys at one moment.
	read(ctx context.Context, keys ...string) error
	requests() uint64
	close()
}

type lockFunc func(ctx context.Context, key string) (unlock func() error, err error)

// coordinated returns a step that has n connections, spread over the servers.
func coordinated(n int, measure func(context.Context, *trial, []coordinator) (metrics, error)) func(*trial) (metrics, error) {
	return func(t *trial) (metrics, error) {
		ctx, cancel := context.WithTimeout(context.Background(), t.warm+t.length+2*time.Minute)
		defer cancel()
		leader, err := t.driver.leader()
		if err != nil {
			return nil, err
		}
		clients := make([]coordinator, n)
		for i := range clients {
			if clients[i], err = t.driver.coordinator(ctx, t.cluster.serverOf(i, leader)); err != nil {
				return nil, err
			}
			defer clients[i].close()
		}
		return measure(ctx, t, clients)
	}
}

// repeat measures workers that each repeat an operation. Requests and log entries are counted over the whole run, so
// that no operation counts in part.
func (t *trial) repeat(clients []coordinator, workers ...func(i int) error) (metrics, error) {
	sent := func() (n float64) {
		for _, c := range clients {
			n += float64(c.requests())
		}
		return n
	}
	first, err := t.cluster.logIndex()
	if err != nil {
		return nil, err
	}
	ctl, before, errs := &control{}, sent(), make([]error, len(workers))
	var running sync.WaitGroup
	for w, operation := range workers {
		running.Go(func() {
			for i := 0; errs[w] == nil && !ctl.stop.Load(); i++ {
				errs[w] = operation(i)
				ctl.done.Add(1)
			}
		})
	}
	m := t.observe(ctl)
	running.Wait()
	last, err := t.cluster.logIndex()
	done := float64(ctl.done.Load())
	m[requests], m[logEntries] = (sent()-before)/done, (last-first)/done
	return m, cmp.Or(err, cmp.Or(errs...))
}

// logIndex returns the highest commit index of the bucket's Raft group, or of etcd's.
func (c *cluster) logIndex() (float64, error) {
	if c.system.kind == etcd {
		return highestMetric(c.clients, "etcd_server_proposals_committed_total", "")
	}
	return highestMetric(c.monitors, "raft_group_committed_index", "KV_"+bucket)
}

// highestMetric returns the highest value on any server of a Prometheus metric whose labels contain a text.
func highestMetric(servers []string, name, label string) (float64, error) {
	var values []float64
	for _, addr := range servers {
		reply, err := (&http.Client{Timeout: 10 * time.Second}).Get("http://" + addr + "/metrics")
		if err != nil {
			return 0, err
		}
		page, err := io.ReadAll(reply.Body)
		if err = cmp.Or(err, reply.Body.Close()); err != nil {
			return 0, err
		}
		for line := range strings.SplitSeq(string(page), "\n") {
			value, err := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
			if err == nil && strings.HasPrefix(line, name) && strings.Contains(line, label) {
				values = append(values, value)
			}
		}
	}
	if values == nil {
		return 0, fmt.Errorf("no server reports %s", name)
	}
	return slices.Max(values), nil
}

// lockLoop has contenders take and release the locks that key names.
func lockLoop(contenders int, hold time.Duration, key func(i int) string) func(*trial) (metrics, error) {
	return coordinated(min(contenders, 16), func(ctx context.Context, t *trial, clients []coordinator) (metrics, error) {
		var workers []func(int) error
		for w := range contenders {
			lock, err := clients[w%len(clients)].contender()
			if err != nil {
				return nil, err
			}
			workers = append(workers, func(i int) error {
				unlock, err := lock(ctx, key(i))
				if err != nil {
					return err
				}
				time.Sleep(hold)
				return unlock()
			})
		}
		return t.repeat(clients, workers...)
	})
}

var lockAndUnlock = lockLoop(1, 0, func(i int) string { return fmt.Sprint("order.", i) })

func handovers(contenders int) func(*trial) (metrics, error) {
	return lockLoop(contenders, time.Millisecond, func(int) string { return "contended" })
}

// idleLocks holds 1,000 locks on one connection for one TTL, and counts the requests per second.
func idleLocks(ctx context.Context, t *trial, clients []coordinator) (metrics, error) {
	lock, err := clients[0].contender()
	unlocks := make([]func() error, 1000)
	for i := 0; i < len(unlocks) && err == nil; i++ {
		unlocks[i], err = lock(ctx, fmt.Sprint("shard.", i))
	}
	if err != nil {
		return nil, err
	}
	before := clients[0].requests()
	time.Sleep(lockTTL)
	m := metrics{requests: float64(clients[0].requests()-before) / lockTTL.Seconds()}
	m[consumers], err = t.driver.consumers()
	for _, unlock := range unlocks {
		err = cmp.Or(err, unlock())
	}
	return m, err
}

func transactions(ctx context.Context, t *trial, clients []coordinator) (metrics, error) {
	return t.repeat(clients, func(int) error { return clients[0].increment(ctx, "from", "to") })
}

// consistentReads reads 100 keys while another client changes one of them every 10 ms.
func consistentReads(ctx context.Context, t *trial, clients []coordinator) (metrics, error) {
	reader, writer, keys := clients[0], clients[1], make([]string, 100)
	for i := range keys {
		keys[i] = fmt.Sprint("account.", i)
		if err := writer.increment(ctx, keys[i]); err != nil {
			return nil, err
		}
	}
	stop := make(chan error)
	go func() {
		var err error
		for tick := time.Tick(10 * time.Millisecond); ; {
			select {
			case <-tick:
				err = cmp.Or(err, writer.increment(ctx, keys[rand.N(len(keys))]))
			case stop <- err:
				return
			}
		}
	}()
	m, err := t.repeat(clients[:1], func(int) error { return reader.read(ctx, keys...) })
	return m, cmp.Or(err, <-stop)
}
