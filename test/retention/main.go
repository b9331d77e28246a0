// Command retention measures what a retention window costs. It overwrites random keys of a bucket with and without a
// window, on new servers each time, and prints the servers' CPU time per put and their memory.
//
//	go run ./test/retention
//	go run ./test/retention -servers 1 -engines rocksdb -windows 0,24h -puts 5000000 -rounds 1
//
// A window that is shorter than the run shows the steady state, in which every put also drops a retained revision.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
)

var (
	servers = flag.Int("servers", 3, "number of servers and of replicas")
	engines = flag.String("engines", "rocksdb,file,memory", "storage engines")
	windows = flag.String("windows", "0,24h,2s", "retention windows; 0 is none, and ratios are to the first")
	clients = flag.Int("clients", 64, "connections, each with one put in flight")
	keys    = flag.Int("keys", 100_000, "number of keys")
	puts    = flag.Int("puts", 300_000, "measured puts")
	size    = flag.Int("size", 128, "bytes of a value")
	rounds  = flag.Int("rounds", 3, "rounds, of which the median is printed")
)

// cost is one measurement, summed over the servers.
type cost struct {
	cpu    time.Duration // per put
	memory int64
}

func main() {
	flag.Parse()
	for engine := range strings.SplitSeq(*engines, ",") {
		if err := compare(engine, strings.Split(*windows, ",")); err != nil {
			fmt.Fprintln(os.Stderr, "retention:", err)
			os.Exit(1)
		}
	}
}

func compare(engine string, windows []string) error {
	costs := make([][]cost, len(windows))
	for range *rounds {
		for i, window := range windows {
			c, err := measure(engine, window)
			if err != nil {
				return err
			}
			costs[i] = append(costs[i], c)
		}
	}
	for i, all := range costs {
		slices.SortFunc(all, func(a, b cost) int { return int(a.cpu - b.cpu) })
		c, base := all[len(all)/2], costs[0][len(all)/2]
		fmt.Printf("%-8s window %-4s %5.1f us of CPU per put (%.2fx), %d MiB\n", engine, windows[i],
			float64(c.cpu)/1000, float64(c.cpu)/float64(base.cpu), c.memory>>20)
	}
	return nil
}

func measure(engine, window string) (c cost, err error) {
	dir, err := os.MkdirTemp("", "retention")
	if err != nil {
		return c, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	all, err := start(dir)
	for _, s := range all {
		defer s.Kill()
	}
	if err != nil {
		return c, err
	}
	if err := create(all[0], engine, window); err != nil {
		return c, err
	}
	if err := load(all, *keys, func(_ *rand.Rand, i int) int { return i }); err != nil {
		return c, err
	}
	for _, s := range all {
		c.cpu -= process.CPU(s.Pid())
	}
	if err := load(all, *puts, func(random *rand.Rand, _ int) int { return random.IntN(*keys) }); err != nil {
		return c, err
	}
	for _, s := range all {
		resident, _ := process.RSS(s.Pid())
		c.cpu, c.memory = c.cpu+process.CPU(s.Pid()), c.memory+resident
	}
	c.cpu /= time.Duration(*puts)
	return c, nil
}

func start(dir string) ([]*process.Server, error) {
	if *servers > 1 {
		return process.OpenCluster(dir, *servers, "", nil)
	}
	s, err := process.Open(dir, "")
	if err != nil {
		return nil, err
	}
	return []*process.Server{s}, nil
}

func create(s *process.Server, engine, window string) error {
	nc, err := nats.Connect(s.URL())
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	if err != nil {
		return err
	}
	config := jetstream.KeyValueConfig{Bucket: "B", Replicas: *servers, Metadata: map[string]string{api.MetadataStorage: engine}}
	if engine == "memory" {
		config.Storage = jetstream.MemoryStorage
	}
	if window != "0" {
		config.Metadata[api.MetadataRetain] = window
	}
	_, err = js.CreateKeyValue(context.Background(), config)
	return err
}

// load writes n random values. key chooses the key of the i-th one.
func load(all []*process.Server, n int, key func(random *rand.Rand, i int) int) error {
	var writers sync.WaitGroup
	errs := make([]error, *clients)
	for client := range errs {
		writers.Go(func() { errs[client] = write(all[client%len(all)], client, n, key) })
	}
	writers.Wait()
	return errors.Join(errs...)
}

func write(s *process.Server, client, n int, key func(*rand.Rand, int) int) error {
	nc, err := nats.Connect(s.URL())
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	if err != nil {
		return err
	}
	source := rand.NewChaCha8([32]byte{byte(client), byte(client >> 8)})
	random, value := rand.New(source), make([]byte, *size)
	for i := client; i < n; i += *clients {
		_, _ = source.Read(value) // It never fails.
		if _, err := js.Publish(context.Background(), fmt.Sprint("$KV.B.key.", key(random, i)), value); err != nil {
			return err
		}
	}
	return nil
}
