//go:build unix

package links

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// The bucket has one replica, so the consumers of two of the three clients run on another server.
func TestEndOfASubscriptionOnEachServer(t *testing.T) {
	t.Parallel()
	cluster := process.Start(t, process.Options{Edit: func(_ *process.Server, text string) string {
		return strings.ReplaceAll(text, "min_replicas: 3", "min_replicas: 1")
	}})
	s := newSite(t, cluster.Servers[0], cluster.TLS, nil)
	l := load{keys: 220, valueBytes: 2000, mbit: 1}
	if kv := must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "one"})); must(kv.Status(t.Context())).Config().Replicas != 1 {
		t.Fatal("the bucket is replicated")
	}
	s.fill(t, "one", l.values())

	readers := map[string]func(*client){}
	for i, server := range cluster.Servers {
		connect := func(c *client) *nats.Conn {
			nc := must(nats.Connect(must(c.link.To(server.Addr)), nats.Secure(c.tls.Clone()), nats.UserInfo(process.App, process.Password)))
			c.Cleanup(nc.Close)
			return nc
		}
		readers[fmt.Sprint("a stopped watch frees the link, server ", i)] = func(c *client) { c.stopWatch(connect(c)) }
		readers[fmt.Sprint("a drain loses nothing, server ", i)] = func(c *client) { c.drainDurable(connect(c), fmt.Sprint("worker", i)) }
	}
	s.read(t, load{name: "empty", mbit: l.mbit}, readers)
}

func (c *client) stopWatch(nc *nats.Conn) {
	w := must(must(must(jetstream.New(nc)).KeyValue(c.ctx, "one")).WatchAll(c.ctx))
	for range 20 {
		<-w.Updates()
	}
	check(c, w.Stop())
	check(c, nc.FlushWithContext(c.ctx))
	if n := c.link.Received(); n > 400_000 {
		c.Errorf("the link has carried %d bytes", n)
	}
}

func (c *client) drainDurable(nc *nats.Conn, name string) {
	var received atomic.Uint64
	inbox := nats.NewInbox()
	sub := must(nc.Subscribe(inbox, func(*nats.Msg) { received.Add(1) }))
	check(c, nc.Flush())
	consumer := must(c.js.CreatePushConsumer(c.ctx, "KV_one", jetstream.ConsumerConfig{
		Durable: name, DeliverSubject: inbox, AckPolicy: jetstream.AckNonePolicy,
	}))
	for received.Load() < 20 && c.ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	closed := sub.StatusChanged(nats.SubscriptionClosed)
	check(c, sub.Drain())
	select {
	case <-closed:
	case <-c.ctx.Done():
		c.Fatal("the drain does not end")
	}
	if sent := must(consumer.Info(c.ctx)).Delivered.Consumer; received.Load() != sent {
		c.Errorf("received %d of the %d messages that count as delivered", received.Load(), sent)
	}
}
