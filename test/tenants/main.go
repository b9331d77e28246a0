// Command tenants measures a quiet account's puts and gets while another account runs expensive requests in a loop.
// It prints the quiet account's p99 latencies and the servers' peak memory for each kind of request.
//
//	go run ./test/tenants -servers 3 -keys 200000 -for 5s
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/test/process"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

var (
	servers = flag.Int("servers", 1, "number of servers, and of replicas")
	keys    = flag.Int("keys", 200_000, "keys in the noisy account's bucket")
	clients = flag.Int("clients", 8, "connections of the noisy account")
	span    = flag.Duration("for", 5*time.Second, "duration of each measurement")
	only    = flag.String("only", "", "run only the loads whose name contains this")
)

const accounts = `
accounts {
  NOISY { jetstream: enabled, users: [{user: noisy, password: pw}] }
  QUIET { jetstream: enabled, users: [{user: quiet, password: pw}] }
}`

func main() {
	flag.Parse()
	run := run
	if *noiseFor != "" {
		run = makeNoise
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "tenants:", err)
		os.Exit(1)
	}
}

func run() error {
	fmt.Printf("%-40s %10s %10s %10s\n", "noisy account", "put p99", "get p99", "peak RSS")
	for _, l := range loads() {
		if strings.Contains(l.name, *only) {
			if err := measure(l); err != nil {
				return fmt.Errorf("%s: %w", l.name, err)
			}
		}
	}
	return nil
}

// measure uses new servers, because the requests of one load may still be queued when it ends.
func measure(l load) (err error) {
	dir, err := os.MkdirTemp("", "tenants")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	all, err := start(dir)
	defer func() {
		for _, s := range all {
			s.Kill()
		}
	}()
	if err != nil {
		return err
	}
	quiet, bucket, err := openBucket(all[0], "quiet")
	if err != nil {
		return err
	}
	defer quiet.Conn().Close()
	if err := fill(all[0], l); err != nil {
		return err
	}

	stopNoise, err := startNoise(l, all)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopNoise()) }()
	ctx, stop := context.WithTimeout(context.Background(), *span)
	defer stop()
	puts, gets, err := probe(ctx, bucket)
	if err != nil {
		return err
	}
	var peak int64
	for _, s := range all {
		_, most := process.RSS(s.Pid())
		peak = max(peak, most)
	}
	fmt.Printf("%-40s %10s %10s %7d MB\n", l.name, p99(puts), p99(gets), peak>>20)
	return nil
}

func start(dir string) ([]*process.Server, error) {
	if *servers > 1 {
		return process.OpenCluster(dir, *servers, accounts, nil)
	}
	s, err := process.Open(dir, accounts)
	if err != nil {
		return nil, err
	}
	return []*process.Server{s}, nil
}

func openBucket(s *process.Server, user string) (jetstream.JetStream, jetstream.KeyValue, error) {
	nc, err := nats.Connect(s.URL(), nats.UserInfo(user, "pw"))
	if err != nil {
		return nil, nil, err
	}
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	if err != nil {
		return nil, nil, err
	}
	bucket, err := js.CreateKeyValue(context.Background(), jetstream.KeyValueConfig{Bucket: "b", Replicas: *servers})
	return js, bucket, err
}

// fill gives the noisy account its keys, the buckets of the load, a counter and a stream for transactions.
func fill(s *process.Server, l load) error {
	js, _, err := openBucket(s, "noisy")
	if err != nil {
		return err
	}
	defer js.Conn().Close()
	for i := range *keys {
		if _, err := js.PublishAsync(fmt.Sprintf("$KV.b.u.%d.x", i), []byte("v"), jetstream.WithStallWait(time.Minute)); err != nil {
			return err
		}
	}
	<-js.PublishAsyncComplete()
	for i := range l.buckets {
		if _, err := js.CreateKeyValue(context.Background(), jetstream.KeyValueConfig{Bucket: fmt.Sprint("f", i), Replicas: *servers}); err != nil {
			return err
		}
	}
	_, err = js.CreateStream(context.Background(), jetstream.StreamConfig{
		Name: "counter", Subjects: []string{"counter"}, AllowMsgCounter: true, MaxMsgsPerSubject: 1, Replicas: *servers,
	})
	if err != nil {
		return err
	}
	_, err = js.CreateStream(context.Background(), jetstream.StreamConfig{
		Name: "txn", Subjects: []string{"txn.*"}, AllowAtomicPublish: true, MaxMsgsPerSubject: 1, Replicas: *servers,
	})
	return err
}

// probe puts and gets one key in turn until ctx ends.
func probe(ctx context.Context, bucket jetstream.KeyValue) (puts, gets []time.Duration, err error) {
	for ; ctx.Err() == nil; time.Sleep(2 * time.Millisecond) {
		begun := time.Now()
		if _, err := bucket.Put(context.Background(), "k", []byte("v")); err != nil {
			return nil, nil, fmt.Errorf("put of the quiet account: %w", err)
		}
		put := time.Now()
		if _, err := bucket.Get(context.Background(), "k"); err != nil {
			return nil, nil, fmt.Errorf("get of the quiet account: %w", err)
		}
		puts, gets = append(puts, put.Sub(begun)), append(gets, time.Since(put))
	}
	return puts, gets, nil
}

func p99(all []time.Duration) time.Duration {
	slices.Sort(all)
	return all[len(all)*99/100].Round(100 * time.Microsecond)
}
