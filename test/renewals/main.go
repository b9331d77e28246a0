// Command renewals measures what lease renewals cost three servers. Each lease has one key, and is renewed at a fixed
// interval over one of many connections. It prints three results:
//
//   - spread: the renewals are spread evenly in time, as those of independent holders are.
//
//   - per connection: each connection renews all of its leases together, as a process with one timer does.
//
//   - baseline: plain publishes without a subscriber, spread evenly. This is the cost of waking a server and reading
//     one message, which no renewal can avoid.
//
//     go run ./test/renewals -leases 10000 -every 3s
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

var (
	leases      = flag.Int("leases", 10000, "number of leases")
	every       = flag.Duration("every", 3*time.Second, "interval between two renewals of a lease")
	connections = flag.Int("connections", 30, "number of client connections, spread over the servers")
	during      = flag.Duration("for", 15*time.Second, "length of each measurement")
)

const (
	bucket  = "leases"
	timeout = 30 * time.Second
	settle  = 18 * time.Second // until the servers have checkpointed the grants
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "renewals:", err)
		os.Exit(1)
	}
}

func run() (err error) {
	dir, err := os.MkdirTemp("", "renewals")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	servers, err := process.OpenCluster(dir, 3, "", nil)
	defer func() {
		for _, s := range servers {
			err = errors.Join(err, s.Close())
		}
	}()
	if err != nil {
		return err
	}
	conns := make([]*nats.Conn, *connections)
	for i := range conns {
		if conns[i], err = nats.Connect(servers[i%len(servers)].URL()); err != nil {
			return err
		}
		defer conns[i].Close()
	}
	ids, err := grant(conns)
	if err != nil {
		return err
	}
	if _, err := renew(conns, ids, 1, settle); err != nil {
		return err
	}
	renewals := func(burst int) func() (string, error) {
		return func() (string, error) {
			latencies, err := renew(conns, ids, burst, *during)
			if err != nil {
				return "", err
			}
			slices.Sort(latencies)
			n := len(latencies)
			return fmt.Sprintf("%d renewals, latency p50 %s, p99 %s", n,
				latencies[n/2].Round(100*time.Microsecond), latencies[n*99/100].Round(100*time.Microsecond)), nil
		}
	}
	return errors.Join(
		measure(servers, "spread", renewals(1)),
		measure(servers, "per connection", renewals(max(1, len(ids)/len(conns)))),
		measure(servers, "baseline", func() (string, error) { return publish(conns) }),
	)
}

// measure prints what a load costs all servers together, followed by the load's own summary.
func measure(servers []*process.Server, name string, load func() (string, error)) error {
	cpu, written := usage(servers)
	began := time.Now()
	summary, err := load()
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	cpuAfter, writtenAfter := usage(servers)
	fmt.Printf("%-15s %4.1f %% of a core, %d bytes written to disk; %s\n",
		name, 100*(cpuAfter-cpu).Seconds()/time.Since(began).Seconds(), writtenAfter-written, summary)
	return nil
}

// publish sends empty messages that have no subscriber, at the rate of the renewals.
func publish(conns []*nats.Conn) (string, error) {
	gap, began := *every/time.Duration(*leases), time.Now()
	count := int(*during / gap)
	for n := range count {
		time.Sleep(time.Until(began.Add(time.Duration(n) * gap)))
		if err := conns[n%len(conns)].Publish("nobody", nil); err != nil {
			return "", err
		}
	}
	return fmt.Sprint(count, " publishes"), nil
}

func usage(servers []*process.Server) (cpu time.Duration, written int64) {
	for _, s := range servers {
		cpu += process.CPU(s.Pid())
		written += process.ProcField(s.Pid(), "io", "write_bytes")
	}
	return cpu, written
}

// grant creates the bucket and the leases, and returns their ids.
func grant(conns []*nats.Conn) ([]string, error) {
	js, err := jetstream.New(conns[0])
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for {
		if _, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: bucket, Replicas: 3}); err == nil {
			break
		} else if ctx.Err() != nil {
			return nil, err
		}
		time.Sleep(100 * time.Millisecond) // The cluster is still forming.
	}
	ids, errs := make([]string, *leases), make([]error, 256)
	var workers sync.WaitGroup
	for w := range errs {
		workers.Go(func() {
			for i := w; i < len(ids) && errs[w] == nil; i += len(errs) {
				ids[i], errs[w] = grantOne(conns[w%len(conns)], i)
			}
		})
	}
	workers.Wait()
	return ids, errors.Join(errs...)
}

func grantOne(nc *nats.Conn, i int) (string, error) {
	var reply struct {
		ID    string
		Error *jetstream.APIError
	}
	request := func(m *nats.Msg) error {
		answer, err := nc.RequestMsg(m, timeout)
		if err == nil {
			err = json.Unmarshal(answer.Data, &reply)
		}
		if err == nil && reply.Error != nil {
			return reply.Error
		}
		return err
	}
	if err := request(&nats.Msg{Subject: "$JS.API.CLEAT.LEASE.GRANT." + bucket, Data: fmt.Appendf(nil, `{"ttl":%d}`, time.Minute)}); err != nil {
		return "", err
	}
	id := reply.ID
	return id, request(&nats.Msg{Subject: fmt.Sprint("$KV.", bucket, ".k", i), Header: nats.Header{"Cleat-Lease": {id}}})
}

// renew renews the leases in turn without waiting for replies, and returns the latency of each renewal. A connection
// sends burst renewals at a time.
func renew(conns []*nats.Conn, ids []string, burst int, span time.Duration) ([]time.Duration, error) {
	gap := *every / time.Duration(len(ids))
	due := func(n int) time.Duration { return time.Duration(n-n%burst) * gap }
	latencies, began := make([]time.Duration, span/gap), time.Now()
	replies := make(chan error, len(latencies))
	inboxes := make([]string, len(conns))
	for i, nc := range conns {
		inbox := nats.NewInbox() + "."
		sub, err := nc.Subscribe(inbox+"*", func(m *nats.Msg) {
			n, err := strconv.Atoi(m.Subject[len(inbox):])
			if latencies[n] = time.Since(began) - due(n); !bytes.Contains(m.Data, []byte(`"remaining"`)) {
				err = fmt.Errorf("a renewal failed: %s", m.Data)
			}
			replies <- err
		})
		if err != nil {
			return nil, err
		}
		defer func() { _ = sub.Unsubscribe() }() // It fails only on a closed connection.
		inboxes[i] = inbox
	}
	for n := range latencies {
		time.Sleep(time.Until(began.Add(due(n))))
		c := n / burst % len(conns)
		if err := conns[c].PublishRequest("$JS.API.CLEAT.LEASE.RENEW."+bucket+"."+ids[n%len(ids)], inboxes[c]+strconv.Itoa(n), nil); err != nil {
			return nil, err
		}
	}
	late := time.After(timeout)
	for range latencies {
		select {
		case err := <-replies:
			if err != nil {
				return nil, err
			}
		case <-late:
			return nil, errors.New("a renewal got no reply")
		}
	}
	return latencies, nil
}
