// Command tenants measures a quiet account's puts and gets while another account runs expensive requests in a loop.
// It prints the quiet account's p99 latencies and the servers' peak memory for each kind of request.
//
//	go run ./test/tenants -servers 3 -keys 200000 -for 5s
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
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

// load is one kind of request. A refusal or a time-out of it is not an error of the benchmark.
type load struct {
	name    string
	subject string
	header  nats.Header
	body    []byte

	// run, if not nil, replaces the loop of requests for one connection.
	run func(ctx context.Context, nc *nats.Conn)
}

const (
	floodedBuckets  = 16
	watchersPerConn = 500
)

// flood sends large values to many buckets without waiting for the acknowledgements.
func flood(ctx context.Context, nc *nats.Conn) {
	value := bytes.Repeat([]byte("x"), 1_000_000)
	for i := 0; ctx.Err() == nil; i++ {
		_ = nc.Publish(fmt.Sprintf("$KV.f%d.k", i%floodedBuckets), value)
	}
}

// grow sends large values to new keys of one bucket without waiting for the acknowledgements, so that every checkpoint
// has much to write.
func grow(ctx context.Context, nc *nats.Conn) {
	value, prefix := bytes.Repeat([]byte("x"), 1_000_000), rand.Text()
	for i := 0; ctx.Err() == nil; i++ {
		_ = nc.Publish(fmt.Sprintf("$KV.f0.%s.%d", prefix, i), value)
	}
}

// fanOut changes a key that has many watchers.
func fanOut(ctx context.Context, nc *nats.Conn) {
	inbox := nats.NewInbox()
	_, _ = nc.Subscribe(inbox+".*", func(*nats.Msg) {})
	for i := range watchersPerConn {
		body := fmt.Appendf(nil, `{"stream_name":"KV_b","config":{"deliver_subject":"%s.%d","filter_subject":"$KV.b.hot","ack_policy":"none"}}`, inbox, i)
		_, _ = nc.RequestWithContext(ctx, "$JS.API.CONSUMER.CREATE.KV_b", body)
	}
	for ctx.Err() == nil {
		_, _ = nc.RequestWithContext(ctx, "$KV.b.hot", []byte("v"))
	}
}

func loads() []load {
	filters := make([]string, 1024)
	for i := range filters {
		filters[i] = fmt.Sprint("*.*.*.*.y", i)
	}
	asJSON := func(v map[string]any) []byte {
		b, _ := json.Marshal(v) // Plain values always encode.
		return b
	}
	const api = "$JS.API."
	return []load{
		{name: "none"},
		{name: "get with 1,024 wildcard filters", subject: api + "DIRECT.GET.KV_b", body: asJSON(map[string]any{"multi_last": filters})},
		{name: "get by wildcard without a match", subject: api + "DIRECT.GET.KV_b", body: asJSON(map[string]any{"last_by_subj": filters[0]})},
		{name: "batch get of all keys", subject: api + "DIRECT.GET.KV_b", body: asJSON(map[string]any{"seq": 1, "batch": *keys})},
		{name: "info with all subjects", subject: api + "STREAM.INFO.KV_b", body: asJSON(map[string]any{"subjects_filter": "*.*.*.*.x", "deleted_details": true})},
		{name: "consumer with 64 wildcard filters", subject: api + "CONSUMER.CREATE.KV_b", body: asJSON(map[string]any{"stream_name": "KV_b", "config": map[string]any{
			"filter_subjects": filters[:64], "deliver_policy": "last_per_subject", "ack_policy": "none", "inactive_threshold": time.Second}})},
		{name: "purge by wildcard with keep", subject: api + "STREAM.PURGE.KV_b", body: asJSON(map[string]any{"filter": filters[0], "keep": 1})},
		{name: "compare-and-swap on a wildcard", subject: "$KV.b.cas", header: nats.Header{
			"Nats-Expected-Last-Subject-Sequence": {"1"}, "Nats-Expected-Last-Subject-Sequence-Subject": {filters[0]}}},
		{name: "1,000-digit counter increments", subject: "counter", header: nats.Header{"Nats-Incr": {strings.Repeat("9", 1000)}}},
		{name: "puts of 1 MB", subject: "$KV.b.large", body: bytes.Repeat([]byte("x"), 1_000_000)},
		{name: "pipelined 1 MB puts to 16 buckets", run: flood},
		{name: "pipelined 1 MB puts to new keys", run: grow},
		{name: "puts to 500 watchers per connection", run: fanOut},
	}
}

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
	fmt.Printf("%-36s %10s %10s %10s\n", "noisy account", "put p99", "get p99", "peak RSS")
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
	if err := fill(all[0]); err != nil {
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
	fmt.Printf("%-36s %10s %10s %7d MB\n", l.name, p99(puts), p99(gets), peak>>20)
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

// fill gives the noisy account its keys, further buckets and a counter.
func fill(s *process.Server) error {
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
	for i := range floodedBuckets {
		if _, err := js.CreateKeyValue(context.Background(), jetstream.KeyValueConfig{Bucket: fmt.Sprint("f", i), Replicas: *servers}); err != nil {
			return err
		}
	}
	_, err = js.CreateStream(context.Background(), jetstream.StreamConfig{
		Name: "counter", Subjects: []string{"counter"}, AllowMsgCounter: true, MaxMsgsPerSubject: 1, Replicas: *servers,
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
