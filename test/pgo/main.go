// Command pgo records a CPU profile of three real servers under a mixed load, for profile-guided optimization. The go
// command uses cmd/cleat/default.pgo in every build of the server; see docs/benchmarks.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/load"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

var (
	output = flag.String("o", "cmd/cleat/default.pgo", "the profile's `file`")
	phase  = flag.Duration("phase", 6*time.Second, "duration of each of the five workloads")
)

const (
	keys     = 50000
	watchers = 60
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "pgo:", err)
		os.Exit(1)
	}
}

func run() (err error) {
	if *phase < time.Second {
		return errors.New("-phase must be at least 1s")
	}
	command, err := process.Command()
	if err != nil {
		return err
	}
	c, err := load.OpenCluster(command, "", 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	ports, err := enableProfiling(c)
	if err != nil {
		return err
	}
	profiles := make([]string, len(c.Servers))
	errs := make([]error, len(c.Servers))
	var wg sync.WaitGroup
	for i, s := range c.Servers {
		profiles[i] = filepath.Join(s.Dir, "cpu.pprof")
		wg.Go(func() { errs[i] = record(ports[i], profiles[i], 5**phase) })
	}
	err = work(c)
	wg.Wait()
	if err := errors.Join(append(errs, err)...); err != nil {
		return err
	}
	return merge(profiles)
}

// enableProfiling restarts each server with a profiling port of its own, and returns the addresses.
func enableProfiling(c *load.Cluster) (addresses []string, err error) {
	for _, s := range c.Servers {
		address, err := port.Address()
		if err != nil {
			return nil, err
		}
		_, number, _ := net.SplitHostPort(address)
		s.Command = append(slices.Clone(s.Command), "--profile", number)
		if err := s.Restart(); err != nil {
			return nil, err
		}
		addresses = append(addresses, address)
	}
	_, err = c.Put(load.Key(0)) // Waits for a leader.
	return addresses, err
}

// work runs the workloads one after another, so that a cheap one is not crowded out by the others.
func work(c *load.Cluster) error {
	run := func(t load.Traffic) error {
		t.Bucket, t.Keys = c.Bucket.Bucket(), keys
		o, err := t.Run(c.Servers, *phase)
		if err == nil && o.Succeeded == 0 {
			err = fmt.Errorf("no request of %+v succeeded", t)
		}
		return err
	}
	for _, t := range []load.Traffic{
		{Clients: 3, Window: 256},
		{Clients: 64, Window: 1},
		{Clients: 64, Window: 1, GetPercent: 100},
		{Clients: 16, Window: 1, GetPercent: 80},
	} {
		if err := run(t); err != nil {
			return err
		}
	}
	for i := range watchers {
		nc, err := nats.Connect(c.Servers[i%len(c.Servers)].URL())
		if err != nil {
			return err
		}
		defer nc.Close()
		var options []jetstream.WatchOpt
		if i >= len(c.Servers) { // One watcher on each server also reads the initial values.
			options = append(options, jetstream.UpdatesOnly())
		}
		if err := watch(nc, c.Bucket.Bucket(), options); err != nil {
			return err
		}
	}
	return run(load.Traffic{Clients: 3, Rate: 1000})
}

// watch discards a bucket's changes until the connection is closed.
func watch(nc *nats.Conn, bucket string, options []jetstream.WatchOpt) error {
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	kv, err := js.KeyValue(context.Background(), bucket)
	if err != nil {
		return err
	}
	w, err := kv.WatchAll(context.Background(), options...)
	if err != nil {
		return err
	}
	go func() {
		for range w.Updates() {
		}
	}()
	return nil
}

func record(address, path string, d time.Duration) error {
	client := http.Client{Timeout: d + time.Minute}
	response, err := client.Get("http://" + address + "/debug/pprof/profile?seconds=" + strconv.Itoa(int(d.Seconds())))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	profile, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("profile of %s: %s: %s", address, response.Status, profile)
	}
	return os.WriteFile(path, profile, 0o644)
}

// merge writes the sum of the leader's and the followers' profiles.
func merge(profiles []string) error {
	cmd := exec.Command("go", append([]string{"tool", "pprof", "-proto", "-symbolize=none"}, profiles...)...)
	cmd.Stderr = os.Stderr
	merged, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("merge the profiles: %w", err)
	}
	fmt.Printf("%s: %d KiB\n", *output, len(merged)>>10)
	return os.WriteFile(*output, merged, 0o644)
}
