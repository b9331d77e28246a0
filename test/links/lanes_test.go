//go:build linux

package links

import (
	"fmt"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// laneClient is a client on a slow link. The tests compare the bytes on that link instead of times, so a busy machine passes.
type laneClient struct {
	*testing.T
	server *process.Server
	fast   jetstream.JetStream // another connection
	link   *process.Link
	nc     *nats.Conn
	js     jetstream.JetStream
}

// onEachRoute runs a test with the buckets on the client's server, and on another one.
func onEachRoute(t *testing.T, mbit int, test func(c *laneClient, bucket func(name string) jetstream.KeyValue)) {
	t.Parallel()
	for name, tag := range map[string]string{"local": "n0", "routed": "n1"} {
		t.Run(name, func(t *testing.T) {
			c := &laneClient{T: t, server: process.NewCluster(t, 3, "")[0]}
			c.fast = must(jetstream.New(c.server.Connect(t), jetstream.WithDefaultTimeout(wait.Timeout)))
			c.link = process.NewLink(process.LinkOptions{Rate: mbit * process.Mbit, RoundTrip: 20 * time.Millisecond})
			t.Cleanup(c.link.Close)
			c.nc = must(nats.Connect(must(c.link.To(c.server.Addr)), nats.Timeout(wait.Timeout), nats.NoReconnect()))
			t.Cleanup(c.nc.Close)
			c.js = must(jetstream.New(c.nc, jetstream.WithDefaultTimeout(wait.Timeout)))
			test(c, func(name string) jetstream.KeyValue {
				kv := must(c.fast.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{
					Bucket: name, History: 64, Replicas: 1, Placement: &jetstream.Placement{Tags: []string{tag}},
				}))
				if leader := must(c.fast.Stream(t.Context(), "KV_"+name)).CachedInfo().Cluster.Leader; (leader == c.nc.ConnectedServerName()) != (tag == "n0") {
					t.Fatalf("the bucket is on %s", leader)
				}
				return kv
			})
		})
	}
}

func (c *laneClient) put(bucket string, n, size int, key func(int) string) {
	for i := range n {
		must(c.fast.PublishAsync("$KV."+bucket+"."+key(i), make([]byte, size), jetstream.WithStallWait(wait.Timeout)))
		if i == n-1 || i%(1+2_000_000/size) == 0 {
			<-c.fast.PublishAsyncComplete()
		}
	}
}

// carries returns how many bytes cross the link during fn.
func (c *laneClient) carries(fn func()) int64 {
	before := c.link.Received()
	fn()
	return c.link.Received() - before
}

func TestStopOfALaggingWatcherDelaysNoReply(t *testing.T) {
	onEachRoute(t, 10, func(c *laneClient, bucket func(string) jetstream.KeyValue) {
		bucket("b")
		ctx := c.Context()
		watcher := must(must(c.js.KeyValue(ctx, "b")).WatchAll(ctx))
		go func() {
			for range watcher.Updates() {
			}
		}()
		ordered := must(must(c.js.OrderedConsumer(ctx, "KV_b", jetstream.OrderedConsumerConfig{})).Consume(func(jetstream.Msg) {}))
		c.put("b", 300, 100_000, key)
		n := c.carries(func() {
			ordered.Stop()
			<-ordered.Closed()
			check(c, watcher.Stop())
			must(c.js.AccountInfo(ctx))
		})
		if c.link.Received() > 25_000_000 {
			c.Fatal("the watchers did not lag")
		}
		if c.link.Needs(n) > 1500*time.Millisecond {
			c.Errorf("%d bytes preceded the reply", n)
		}
	})
}

func TestDrainOfAnEphemeralConsumerLosesNothing(t *testing.T) {
	onEachRoute(t, 2, func(c *laneClient, bucket func(string) jetstream.KeyValue) {
		bucket("b")
		c.put("b", 250, 2000, key)
		consumer := must(c.js.CreateConsumer(c.Context(), "KV_b", jetstream.ConsumerConfig{
			AckPolicy: jetstream.AckNonePolicy, InactiveThreshold: time.Hour, MemoryStorage: true, Replicas: 1,
		}))
		var received atomic.Uint64
		for _, enough := range []uint64{20, 250} {
			reading := must(consumer.Consume(func(jetstream.Msg) { received.Add(1) }))
			wait.True(c.T, "the values", func() bool { return received.Load() >= enough })
			reading.Drain()
			<-reading.Closed()
		}
	})
}

// Go's legacy API ends a listing after a pause, like the Java client. The large value would cause one of five seconds.
func TestLargeValueDoesNotCutIntoAListing(t *testing.T) {
	onEachRoute(t, 1, func(c *laneClient, bucket func(string) jetstream.KeyValue) {
		files := bucket("files")
		bucket("devices")
		c.put("devices", 2000, 1, key)
		c.put("devices", 30, 10_000, func(int) string { return "versioned" })
		watcher := must(must(c.js.KeyValue(c.Context(), "files")).WatchAll(c.Context()))
		<-watcher.Updates()
		devices := must(must(c.nc.JetStream(nats.MaxWait(4 * time.Second))).KeyValue("devices"))
		for want, list := range map[int]func() int{
			2001: func() int { return len(must(devices.Keys())) },
			30:   func() int { return len(must(devices.History("versioned"))) },
		} {
			listed, before := make(chan int, 1), c.link.Received()
			go func() { listed <- list() }()
			wait.True(c.T, "the start of the listing", func() bool { return c.link.Received() > before+20_000 })
			must(files.Put(c.Context(), "firmware", make([]byte, 625_000)))
			if n := <-listed; n != want {
				c.Errorf("listed %d of %d entries", n, want)
			}
			<-watcher.Updates()
		}
	})
}

func TestStoppingServerDropsAWatchersBacklog(t *testing.T) {
	onEachRoute(t, 10, func(c *laneClient, bucket func(string) jetstream.KeyValue) {
		bucket("b")
		watcher := must(must(c.js.KeyValue(c.Context(), "b")).WatchAll(c.Context()))
		go func() {
			for range watcher.Updates() {
			}
		}()
		c.put("b", 400, 20_000, key)
		for before := c.link.Received(); c.link.Received() < before+1_500_000 && c.link.Received() < 7_000_000; {
			time.Sleep(10 * time.Millisecond) // The flow control window grows.
		}
		c.put("b", 400, 20_000, key)
		n := c.carries(func() {
			check(c, c.server.Stop())
			wait.True(c.T, "the end of the connection", c.nc.IsClosed)
		})
		if c.link.Needs(n) > 1500*time.Millisecond {
			c.Errorf("the server sent %d more bytes", n)
		}
	})
}

func TestPythonDrainsAnOrderedConsumer(t *testing.T) {
	effort.Long(t)
	onEachRoute(t, 2, func(c *laneClient, bucket func(string) jetstream.KeyValue) {
		bucket("b")
		c.put("b", 250, 2000, key)
		out, err := process.Output(exec.CommandContext(c.Context(), process.Python(c.T), "testdata/drain.py", must(c.link.To(c.server.Addr))))
		check(c, err)
		name, received, _ := strings.Cut(strings.TrimSpace(out), " ")
		if counted := must(c.fast.PushConsumer(c.Context(), "KV_b", name)).CachedInfo().Delivered.Consumer; fmt.Sprint(counted) != received {
			c.Errorf("received %s of the %d messages that count as delivered", received, counted)
		}
	})
}
