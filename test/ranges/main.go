// Command ranges compares the server CPU of one page of keys with that of the same range in etcd, on single servers.
// Pages start at random keys. etcd gets the exact end of each range, because it otherwise counts all later keys.
//
//	go run ./test/ranges -keys 1000000 -etcd /path/to/etcd
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
)

var (
	keys     = flag.Int("keys", 1_000_000, "number of keys")
	pageKeys = flag.Int("page", 500, "number of keys in a page")
	pages    = flag.Int("pages", 1000, "number of pages in each measurement")
	systems  = flag.String("systems", "file,rocksdb,etcd", "cleat's engines and etcd, separated by commas")
	etcdPath = flag.String("etcd", "etcd", "the etcd program")
)

const (
	timeout   = time.Minute
	loadBatch = 1000
)

// store is a running server.
type store interface {
	pid() int
	put(keys []string, value []byte) error
	// page reads the keys after the ith, and returns their number.
	page(i int, values bool) (int, error)
	close() error
}

func key(i int) string { return fmt.Sprintf("key.%08d", i) }

func main() {
	flag.Parse()
	fmt.Printf("Server CPU per page of %d keys, of %d keys with 128-byte values\n", *pageKeys, *keys)
	for name := range strings.SplitSeq(*systems, ",") {
		if err := measure(name); err != nil {
			fmt.Fprintf(os.Stderr, "ranges: %s: %v\n", name, err)
			os.Exit(1)
		}
	}
}

func measure(name string) (err error) {
	dir, err := os.MkdirTemp("", "ranges")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	var s store
	if name == "etcd" {
		s, err = startEtcd(dir)
	} else {
		s, err = startCleat(dir, name)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if err := load(s); err != nil {
		return err
	}
	loading := process.CPU(s.pid()) / time.Duration(*keys)
	// The first pass only warms the server's caches, so that neither measurement depends on the order of the two.
	var cost [3]time.Duration
	for i, values := range []bool{true, false, true} {
		random, before := rand.New(rand.NewPCG(2, uint64(i))), process.CPU(s.pid())
		for range *pages {
			if n, err := s.page(random.IntN(*keys-*pageKeys), values); err != nil || n != *pageKeys {
				return errors.Join(err, fmt.Errorf("a page has %d keys", n))
			}
		}
		cost[i] = (process.CPU(s.pid()) - before) / time.Duration(*pages)
	}
	_, memory := process.RSS(s.pid())
	fmt.Printf("%-8s keys only %5d µs, with values %5d µs; loading %s per key, peak memory %d MiB\n",
		name, cost[1].Microseconds(), cost[2].Microseconds(), loading, memory>>20)
	return nil
}

// load stores the keys in random order, so that a page is not contiguous on disk, and waits until the server is idle.
func load(s store) error {
	random, value := rand.New(rand.NewPCG(1, 0)), make([]byte, 128)
	var batch []string
	for n, i := range random.Perm(*keys) {
		if batch = append(batch, key(i)); len(batch) < loadBatch && n < *keys-1 {
			continue
		}
		for j := range value {
			value[j] = byte(random.Uint32())
		}
		if err := s.put(batch, value); err != nil {
			return err
		}
		batch = batch[:0]
	}
	for end := time.Now().Add(timeout); time.Now().Before(end); {
		before := process.CPU(s.pid())
		if time.Sleep(time.Second); process.CPU(s.pid())-before <= 20*time.Millisecond {
			break
		}
	}
	return nil
}

type cleat struct {
	*process.Server
	nc *nats.Conn
}

func startCleat(dir, engine string) (store, error) {
	s, err := process.Open(dir, "")
	if err != nil {
		return nil, err
	}
	c := &cleat{Server: s}
	if err := c.create(engine); err != nil {
		return nil, errors.Join(err, c.close())
	}
	return c, nil
}

func (c *cleat) create(engine string) (err error) {
	if c.nc, err = nats.Connect(c.URL()); err != nil {
		return err
	}
	js, err := jetstream.New(c.nc)
	if err != nil {
		return err
	}
	cfg := jetstream.KeyValueConfig{Bucket: "B"}
	if engine != "file" {
		cfg.Metadata = map[string]string{"cleat.storage": engine}
	}
	_, err = js.CreateKeyValue(context.Background(), cfg)
	return err
}

func (c *cleat) pid() int { return c.Pid() }

func (c *cleat) close() error {
	c.nc.Close()
	return c.Close()
}

// put waits only for the last acknowledgement. A key that was not stored would shift the end of a page.
func (c *cleat) put(keys []string, value []byte) error {
	last := len(keys) - 1
	for _, k := range keys[:last] {
		if err := c.nc.Publish("$KV.B."+k, value); err != nil {
			return err
		}
	}
	_, err := c.nc.Request("$KV.B."+keys[last], value, timeout)
	return err
}

func (c *cleat) page(i int, values bool) (int, error) {
	request, err := json.Marshal(api.RangeRequest{After: key(i), Limit: *pageKeys, Values: values})
	if err != nil {
		return 0, err
	}
	m, err := c.nc.Request("$JS.API."+api.RangeSubject+"KV_B.$KV.B.>", request, timeout)
	if err != nil {
		return 0, err
	}
	var page api.RangeResponse
	if err := json.Unmarshal(m.Data, &page); err != nil || len(page.Keys) == 0 || page.Keys[len(page.Keys)-1].Key != key(i+*pageKeys) {
		return 0, errors.Join(err, fmt.Errorf("wrong page after %s: %.200s", key(i), m.Data))
	}
	return len(page.Keys), nil
}
