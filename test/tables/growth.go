package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/test/load"
	"github.com/cleatkv/cleat/test/process"
	natsgo "github.com/nats-io/nats.go"
)

const (
	growthClients = 64
	growthKeys    = 10_000
	growthFor     = 4 * time.Second
)

// growth is one benchmark case: a server with many keys, buckets, connections or watchers.
type growth struct {
	title                 string
	keys, buckets         int  // keys are in the first bucket
	spread                bool // puts go to all buckets
	connections, watchers int
}

// measureGrowth measures the cost of a put as the number of keys, buckets, connections and watchers grows. Each case
// uses a new server.
func measureGrowth(s *system) (rows []row, err error) {
	var cases []growth
	for n := growthKeys; n <= *keys; n *= 10 {
		cases = append(cases, growth{title: fmt.Sprintf("%d keys", n), keys: n})
	}
	cases = append(cases,
		growth{title: "5000 buckets, puts to one", keys: growthKeys, buckets: 5000},
		growth{title: "5000 buckets, puts to all", keys: growthKeys, buckets: 5000, spread: true},
		growth{title: "10000 idle connections", keys: growthKeys, connections: 10_000},
		growth{title: "10000 watchers of other keys", keys: growthKeys, watchers: 10_000},
	)
	cases = slices.DeleteFunc(cases, func(g growth) bool { return !strings.Contains(g.title, *only) })
	if len(cases) == 0 {
		return nil, fmt.Errorf("-only %q matches no case", *only)
	}
	for _, g := range cases {
		cells, err := g.measure(s)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", g.title, err)
		}
		rows = append(rows, row{s.title + ", " + g.title, cells})
	}
	return rows, nil
}

func (g *growth) measure(s *system) (cells []cell, err error) {
	if err = os.MkdirAll(s.dir, 0o700); err != nil {
		return nil, err
	}
	defer s.close()
	if s.server, err = process.OpenCommand(s.dir, "", s.command); err != nil {
		return nil, err
	}
	if _, err = s.load(bucket, g.keys, load.Key); err != nil {
		return nil, err
	}
	clients := make([]*natsgo.Conn, growthClients+g.connections)
	for i := range clients {
		if clients[i], err = natsgo.Connect(s.server.URL(), natsgo.NoReconnect()); err != nil {
			return nil, err
		}
		defer clients[i].Close()
	}
	if err = g.populate(clients[0]); err != nil {
		return nil, err
	}
	time.Sleep(3 * time.Second) // Groups quiesce, and the last checkpoint ends.
	before := process.CPU(s.server.Pid())
	puts, err := g.put(clients[:growthClients])
	cpu := process.CPU(s.server.Pid()) - before
	rss, _ := process.RSS(s.server.Pid())
	return []cell{
		{"puts/s", fmt.Sprintf("%.0f", puts/growthFor.Seconds())},
		{"server CPU per put, µs", fmt.Sprintf("%.1f", 1e6*cpu.Seconds()/puts)},
		{"RSS, MiB", fmt.Sprint(rss >> 20)},
	}, err
}

// populate makes the other buckets, like the first, and the watchers.
func (g *growth) populate(nc *natsgo.Conn) error {
	js, err := nc.JetStream(natsgo.MaxWait(time.Minute))
	if err != nil {
		return err
	}
	info, err := js.StreamInfo("KV_" + bucket)
	if err != nil {
		return err
	}
	for i := range g.buckets {
		c := info.Config
		c.Name, c.Subjects = fmt.Sprint("KV_", bucket, i), []string{fmt.Sprint("$KV.", bucket, i, ".>")}
		if _, err := js.AddStream(&c); err != nil {
			return err
		}
	}
	if g.watchers == 0 {
		return nil
	}
	info.Config.MaxConsumers = g.watchers
	if _, err := js.UpdateStream(&info.Config); err != nil {
		return err
	}
	kv, err := js.KeyValue(bucket)
	for i := 0; i < g.watchers && err == nil; i++ {
		_, err = kv.Watch(fmt.Sprint("watched.", i))
	}
	return err
}

// put has each client overwrite random keys, one at a time, and returns how many puts were acknowledged.
func (g *growth) put(clients []*natsgo.Conn) (float64, error) {
	var puts atomic.Int64
	var wg sync.WaitGroup
	errs, end := make([]error, len(clients)), time.Now().Add(growthFor)
	for i, nc := range clients {
		wg.Go(func() {
			random := rand.New(rand.NewPCG(uint64(i), 1))
			value := load.Value(random)
			js, err := nc.JetStream()
			for ; err == nil && time.Now().Before(end); puts.Add(1) {
				to := bucket
				if g.spread {
					to = fmt.Sprint(bucket, random.IntN(g.buckets))
				}
				_, err = js.Publish("$KV."+to+"."+load.Key(random.IntN(g.keys)), value)
			}
			errs[i] = err
		})
	}
	wg.Wait()
	return float64(puts.Load()), errors.Join(errs...)
}
