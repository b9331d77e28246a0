package node

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// newPartitionableCluster starts three servers with the replicated buckets B and STRICT, and the bucket ON3 on server 3.
// Each bucket has the key k. The caller must heal the partition before the test ends.
func newPartitionableCluster(t *testing.T, config string) leaseCluster {
	c := leaseCluster{newTestCluster(t)}
	c.partition = new(partition)
	for i := 1; i <= 3; i++ {
		c.start(i, `jetstream { store_dir: "/data" }`+"\n"+config, 1, 2, 3)
	}
	time.Sleep(10 * time.Second)
	_, js := c.connect(3)
	for _, cfg := range []jetstream.KeyValueConfig{
		{Bucket: "B", Replicas: 3},
		{Bucket: "STRICT", Replicas: 3, Metadata: map[string]string{api.MetadataResume: api.ResumeStrict}},
		{Bucket: "ON3", Placement: &jetstream.Placement{Tags: []string{"n3"}}},
	} {
		kv, err := js.CreateKeyValue(t.Context(), cfg)
		c.check(err)
		_, err = kv.PutString(t.Context(), "k", "old")
		c.check(err)
	}
	time.Sleep(time.Second)
	return c
}

// timeout replaces the timeouts of nats.go, whose pooled timers cannot pass from one synctest bubble to the next.
func (c leaseCluster) timeout(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), d)
	c.t.Cleanup(cancel)
	return ctx
}

func TestCutOffServerDismissesRequesters(t *testing.T) {
	tests := []struct {
		name, subject, subscribe string
		header                   nats.Header
		option                   nats.Option
		stays                    bool
	}{
		{name: "put", subject: "$KV.B.k"},
		{name: "put without a replica", subject: "$KV.ON3.k"},
		{name: "put to an unknown bucket", subject: "$KV.NEW.k"},
		{name: "get", subject: "$JS.API.DIRECT.GET.KV_B.$KV.B.k"},
		{name: "open", subject: "$JS.API.STREAM.INFO.KV_B"},
		{name: "account", subject: "$JS.API.INFO"},
		{name: "lease", subject: "$JS.API.CLEAT.LEASE.LIST.B"},
		{name: "custom inbox", subject: "$KV.B.k", option: nats.CustomInboxPrefix("app.inbox")},
		{name: "subscriber", subject: "$KV.B.k", subscribe: "orders", stays: true},
		{name: "subscriber beside its inbox", subject: "$KV.B.k", subscribe: "app.>", option: nats.CustomInboxPrefix("app.inbox"), stays: true},
		{name: "stale", subject: "$JS.API.DIRECT.GET.KV_B.$KV.B.k", header: nats.Header{api.HeaderReads: {api.ReadsStale}}, stays: true},
		{name: "core", subject: "service", stays: true},
		{name: "list", subject: "$JS.API.STREAM.LIST", stays: true},
		{name: "tool", subject: "$JS.API.STREAM.INFO.KV_B", option: nats.Name("NATS CLI Version 1"), stays: true},
	}
	for _, keep := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newPartitionableCluster(t, fmt.Sprintf("kv { keep_request_clients: %t }", keep))
			defer c.partition.heal()
			c.partition.set(1)
			var all sync.WaitGroup
			for _, test := range tests {
				for _, delay := range []time.Duration{2 * time.Second, 3900 * time.Millisecond, 8 * time.Second} {
					nc, _ := c.connect(1, test.option)
					if test.subscribe != "" {
						_, err := nc.SubscribeSync(test.subscribe)
						c.check(err)
					}
					all.Go(func() {
						time.Sleep(delay)
						_, err := nc.RequestMsgWithContext(c.timeout(6*time.Second), &nats.Msg{Subject: test.subject, Header: test.header})
						// During the first seconds, a request may be forwarded to an unreachable server.
						if forwarded := strings.Contains(test.subject, "ON3") && delay < 5*time.Second; err != nil && err != nats.ErrNoResponders && !forwarded {
							t.Errorf("%s after %s got no reply: %v", test.name, delay, err)
						}
						time.Sleep(6 * time.Second)
						if nc.IsConnected() != (test.stays || keep) {
							t.Errorf("%s after %s, keep_request_clients %t: connected %t", test.name, delay, keep, nc.IsConnected())
						}
					})
				}
			}
			all.Wait()
		})
	}
}

// The server checks for clients to disconnect every 500 ms. A request's deadline can fall just before a check.
func TestCutOffServerAnswersBeforeItDisconnects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newPartitionableCluster(t, "")
		defer c.partition.heal()
		c.partition.set(1)
		var all sync.WaitGroup
		for i := range 200 {
			nc, _ := c.connect(1)
			all.Go(func() {
				delay := 2*time.Second + time.Duration(i)*5*time.Millisecond
				time.Sleep(delay)
				_, err := nc.RequestWithContext(c.timeout(6*time.Second), "$JS.API.STREAM.INFO.KV_B", nil)
				if err != nil {
					t.Errorf("the request after %s got no reply: %v", delay, err)
				}
			})
		}
		all.Wait()
	})
}

// rawWatch creates the consumer of a watch, which delivers to an inbox that outlives the connection.
func (c leaseCluster) rawWatch(i int, bucket string) (*nats.Conn, *nats.Subscription) {
	nc, sub := c.resubscribe(i, nats.NewInbox())
	c.createWatcher(nc, sub, bucket, ">")
	c.expectNext(sub, "1 old")
	c.expectNext(sub, "Idle Heartbeat")
	return nc, sub
}

func (c leaseCluster) createWatcher(nc *nats.Conn, sub *nats.Subscription, bucket, filter string) {
	js, err := jetstream.New(nc)
	c.check(err)
	_, err = js.CreatePushConsumer(c.t.Context(), "KV_"+bucket, jetstream.ConsumerConfig{DeliverSubject: sub.Subject,
		FilterSubject: "$KV." + bucket + "." + filter,
		AckPolicy:     jetstream.AckNonePolicy, MaxDeliver: 1, FlowControl: true, IdleHeartbeat: time.Second, MemoryStorage: true, Replicas: 1})
	c.check(err)
}

func (c leaseCluster) resubscribe(i int, inbox string, options ...nats.Option) (*nats.Conn, *nats.Subscription) {
	nc, _ := c.connect(i, options...)
	sub, err := nc.SubscribeSync(inbox)
	c.check(err)
	return nc, sub
}

// expectNext compares a watcher's next message: a consumer sequence and a value, a status, or "" for none.
func (c leaseCluster) expectNext(sub *nats.Subscription, want string) {
	c.t.Helper()
	m, err := sub.NextMsgWithContext(c.timeout(8 * time.Second))
	for err == nil && strings.HasPrefix(m.Reply, "$JS.FC.") {
		c.check(m.Respond(nil))
		m, err = sub.NextMsgWithContext(c.timeout(8 * time.Second))
	}
	got := ""
	if err == nil {
		got = m.Header.Get("Description")
		if meta, err := m.Metadata(); err == nil {
			got = fmt.Sprintf("%d %s", meta.Sequence.Consumer, m.Data)
		}
	}
	if got != want {
		c.t.Fatalf("the watcher received %q, want %q", got, want)
	}
}

// A watcher that returns to the cut-off server is dismissed again without any request, less and less often.
func TestReturningWatcherIsDismissedAgain(t *testing.T) {
	for _, bucket := range []string{"B", "ON3"} {
		synctest.Test(t, func(t *testing.T) {
			c := newPartitionableCluster(t, "")
			defer c.partition.heal()
			nc, sub := c.rawWatch(1, bucket)
			c.partition.set(1)
			var stays []time.Duration
			for cut := time.Now(); time.Since(cut) < 70*time.Second; nc, sub = c.resubscribe(1, sub.Subject) {
				opened := time.Now()
				for nc.IsConnected() && time.Since(opened) < time.Minute {
					if _, err := sub.NextMsgWithContext(c.timeout(time.Second)); err == nil && time.Since(cut) > 2*time.Second {
						t.Fatalf("%s: a heartbeat %s into the partition", bucket, time.Since(cut))
					}
				}
				stays = append(stays, time.Since(opened))
			}
			if last := stays[len(stays)-1]; len(stays) < 4 || stays[0] > 5*time.Second || stays[3] > 3*time.Second || last < 10*time.Second || last > 21*time.Second {
				t.Errorf("%s: the connections lasted %v", bucket, stays)
			}
		})
	}
}

// A client that subscribes again gets a delivery, whose sequence it can check, before any heartbeat.
func TestNoHeartbeatHidesLostDeliveries(t *testing.T) {
	for _, test := range []struct {
		name, bucket, want string
		to                 int
		put, purge, stop   bool
	}{
		{name: "same server", bucket: "B", to: 1, put: true, want: "2 new"},
		{name: "other server", bucket: "B", to: 2, put: true, want: "2 new"},
		{name: "same server without a replica", bucket: "ON3", to: 1, put: true, want: "2 new"},
		{name: "other server without a replica", bucket: "ON3", to: 2, put: true, want: "2 new"},
		{name: "purged", bucket: "B", to: 2, put: true, purge: true},
		{name: "failover", bucket: "B", to: 2, stop: true, want: "1 old"},
		{name: "unconfirmed", bucket: "STRICT", to: 2, put: true, want: "2 new"},
		{name: "confirmed", bucket: "STRICT", to: 2, want: "Idle Heartbeat"},
		{name: "confirmed failover", bucket: "STRICT", to: 2, stop: true, want: "Idle Heartbeat"},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newPartitionableCluster(t, "")
				_, sub := c.rawWatch(1, test.bucket) // The connection stays open, as a half-open one does.
				if test.put {
					c.check(c.ask(3, &nats.Msg{Subject: "$KV." + test.bucket + ".k", Data: []byte("new")}, new(struct{})))
				}
				if test.purge {
					c.check(c.ask(3, &nats.Msg{Subject: "$JS.API.STREAM.PURGE.KV_" + test.bucket}, new(struct{})))
				}
				time.Sleep(300 * time.Millisecond)
				if test.stop {
					c.stop(1)
				}
				_, sub = c.resubscribe(test.to, sub.Subject)
				c.expectNext(sub, test.want)
				if test.want != "" {
					c.expectNext(sub, "Idle Heartbeat")
				}
			})
		})
	}
}

// A server without a replica recognizes a watcher that has moved to it without a request.
func TestMovedWatcherIsDismissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newPartitionableCluster(t, "")
		defer c.partition.heal()
		nc, sub := c.rawWatch(3, "ON3")
		nc.Close()
		nc, sub = c.resubscribe(1, sub.Subject)
		c.expectNext(sub, "1 old")
		c.partition.set(1)
		time.Sleep(6 * time.Second)
		if nc.IsConnected() {
			t.Error("the watcher is still connected to the cut-off server")
		}
	})
}

// hookedConn wraps a client's dialer and its one connection, and passes each write through a function.
type hookedConn struct {
	net.Conn
	dialer nats.CustomDialer
	hook   func([]byte) []byte
}

func onWrite(hook func([]byte) []byte) nats.Option {
	return func(o *nats.Options) error {
		o.CustomDialer = hookedConn{dialer: o.CustomDialer, hook: hook}
		return nil
	}
}

func (c hookedConn) Dial(network, address string) (_ net.Conn, err error) {
	c.Conn, err = c.dialer.Dial(network, address)
	return &c, err
}

func (c hookedConn) Write(b []byte) (int, error) {
	_, err := c.Conn.Write(c.hook(b))
	return len(b), err
}

// A JavaScript watcher without an entry must have no reason to replace its consumer during an outage.
func TestEmptyJavaScriptWatcherOutlastsOutage(t *testing.T) {
	javaScript := onWrite(func(b []byte) []byte { return bytes.Replace(b, []byte(`"lang":"go"`), []byte(`"lang":"nats.js"`), 1) })
	for _, bucket := range []string{"B", "ON3"} {
		synctest.Test(t, func(t *testing.T) {
			c := newPartitionableCluster(t, "")
			defer c.partition.heal()
			nc, sub := c.resubscribe(1, nats.NewInbox(), javaScript)
			c.createWatcher(nc, sub, bucket, "later")
			c.expectNext(sub, "Idle Heartbeat")
			next := func() *nats.Msg {
				for ctx := c.timeout(9 * time.Second); ; nc, sub = c.resubscribe(1, sub.Subject, javaScript) {
					if m, err := sub.NextMsgWithContext(ctx); err == nil {
						return m
					} else if ctx.Err() != nil {
						t.Fatalf("%s: the watcher receives nothing", bucket)
					}
				}
			}
			c.partition.set(1)
			for cut := time.Now(); time.Since(cut) < 30*time.Second; {
				if got := next().Header.Get("Description"); got != "FlowControl Request" && time.Since(cut) > 2*time.Second {
					t.Fatalf("%s: the watcher received %q during the partition", bucket, got)
				}
			}
			c.check(c.ask(3, &nats.Msg{Subject: "$KV." + bucket + ".later", Data: []byte("new")}, new(struct{})))
			c.partition.heal()
			for healed := time.Now(); string(next().Data) != "new"; {
				if time.Since(healed) > 15*time.Second {
					t.Fatalf("%s: the watcher missed the change", bucket)
				}
			}
		})
	}
}
