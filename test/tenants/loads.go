package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// load is one kind of request. A refusal or a time-out of it is not an error of the benchmark.
type load struct {
	name    string
	subject string
	header  nats.Header
	body    []byte

	buckets int // further buckets that the load needs, named f0, f1 and so on

	// run, if not nil, replaces the loop of requests for one connection.
	run func(ctx context.Context, nc *nats.Conn)
}

const watchersPerConn = 500

// flood returns a load that sends values to many buckets without waiting for the acknowledgements.
func flood(name string, buckets, size int) load {
	return load{name: name, buckets: buckets, run: func(ctx context.Context, nc *nats.Conn) {
		value := bytes.Repeat([]byte("x"), size)
		for i := 0; ctx.Err() == nil; i++ {
			_ = nc.Publish(fmt.Sprintf("$KV.f%d.k", i%buckets), value)
		}
	}}
}

// transact commits transactions that are close to both limits: 1,000 changes and 16 MiB.
func transact(ctx context.Context, nc *nats.Conn) {
	const changes = 1000
	value := bytes.Repeat([]byte("x"), 16_000)
	for ctx.Err() == nil {
		id := rand.Text()
		for i := 1; i <= changes; i++ {
			m := &nats.Msg{Subject: fmt.Sprint("txn.", i), Data: value, Header: nats.Header{"Nats-Batch-Id": {id}, "Nats-Batch-Sequence": {fmt.Sprint(i)}}}
			if i < changes {
				_ = nc.PublishMsg(m)
				continue
			}
			m.Header.Set("Nats-Batch-Commit", "1")
			_, _ = nc.RequestMsgWithContext(ctx, m)
		}
	}
}

// backUp downloads backups of the large bucket.
func backUp(ctx context.Context, nc *nats.Conn) {
	for ctx.Err() == nil {
		sub, err := nc.SubscribeSync(nats.NewInbox())
		if err != nil {
			return
		}
		_, _ = nc.RequestWithContext(ctx, "$JS.API.STREAM.SNAPSHOT.KV_b", fmt.Appendf(nil, `{"deliver_subject":%q}`, sub.Subject))
		for m, err := sub.NextMsg(time.Second); err == nil && len(m.Data) > 0; m, err = sub.NextMsg(time.Second) {
			_ = m.Respond(nil)
		}
		_ = sub.Unsubscribe()
	}
}

// churn creates and deletes a stream that mirrors the large bucket.
func churn(ctx context.Context, nc *nats.Conn) {
	name := rand.Text()
	config := fmt.Appendf(nil, `{"name":%q,"num_replicas":%d,"mirror":{"name":"KV_b"}}`, name, *servers)
	for ctx.Err() == nil {
		_, _ = nc.RequestWithContext(ctx, "$JS.API.STREAM.CREATE."+name, config)
		_, _ = nc.RequestWithContext(ctx, "$JS.API.STREAM.DELETE."+name, nil)
	}
}

// reconfigure replaces all subjects of a stream that has as many as fit into a request.
func reconfigure(ctx context.Context, nc *nats.Conn) {
	name, verb := rand.Text()[:4], "CREATE"
	var configs [2][]byte
	for n := range configs {
		subjects := make([]string, 60_000)
		for i := range subjects {
			subjects[i] = fmt.Sprint(name, ".", n, ".", i)
		}
		configs[n], _ = json.Marshal(map[string]any{"name": name, "num_replicas": *servers, "subjects": subjects}) // Plain values always encode.
	}
	for round := 0; ctx.Err() == nil; round++ {
		_, _ = nc.RequestWithContext(ctx, "$JS.API.STREAM."+verb+"."+name, configs[round%2])
		verb = "UPDATE"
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
		{name: "range of 10,000 keys with values", subject: api + "CLEAT.RANGE.KV_b.$KV.b.>", body: asJSON(map[string]any{"limit": 10_000, "values": true, "max_bytes": 8 << 20})},
		{name: "info with all subjects", subject: api + "STREAM.INFO.KV_b", body: asJSON(map[string]any{"subjects_filter": "*.*.*.*.x", "deleted_details": true})},
		{name: "consumer with 64 wildcard filters", subject: api + "CONSUMER.CREATE.KV_b", body: asJSON(map[string]any{"stream_name": "KV_b", "config": map[string]any{
			"filter_subjects": filters[:64], "deliver_policy": "last_per_subject", "ack_policy": "none", "inactive_threshold": time.Second}})},
		{name: "purge by wildcard with keep", subject: api + "STREAM.PURGE.KV_b", body: asJSON(map[string]any{"filter": filters[0], "keep": 1})},
		{name: "compare-and-swap on a wildcard", subject: "$KV.b.cas", header: nats.Header{
			"Nats-Expected-Last-Subject-Sequence": {"1"}, "Nats-Expected-Last-Subject-Sequence-Subject": {filters[0]}}},
		{name: "1,000-digit counter increments", subject: "counter", header: nats.Header{"Nats-Incr": {strings.Repeat("9", 1000)}}},
		{name: "puts of 1 MB", subject: "$KV.b.large", body: bytes.Repeat([]byte("x"), 1_000_000)},
		flood("pipelined 1 MB puts to 16 buckets", 16, 1_000_000),
		flood("pipelined 30 KB puts to 256 buckets", 256, 30_000),
		flood("pipelined 3 KB puts to 256 buckets", 256, 3_000),
		flood("pipelined empty puts to 16 buckets", 16, 0),
		{name: "pipelined 1 MB puts to new keys", buckets: 1, run: grow},
		{name: "transactions of 16 MB", run: transact},
		{name: "updates with 60,000 subjects", run: reconfigure},
		{name: "backups", run: backUp},
		{name: "mirrors created and deleted", run: churn},
		{name: "puts to 500 watchers per connection", run: fanOut},
	}
}
