package watches

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// pacedClient is a connection through a slow link. The tests compare bytes instead of times, so a busy machine passes.
type pacedClient struct {
	nc   *nats.Conn
	js   jetstream.JetStream
	link *process.Link
}

func connectPaced(t *testing.T, scheme, address string, rate int) *pacedClient {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("only Linux reports the unsent bytes of a socket")
	}
	link := process.NewLink(process.LinkOptions{Rate: rate, RoundTrip: 20 * time.Millisecond})
	t.Cleanup(link.Close)
	nc := must(nats.Connect(scheme+must(link.To(address)), nats.Timeout(wait.Timeout), nats.NoReconnect()))
	t.Cleanup(nc.Close)
	return &pacedClient{nc, must(jetstream.New(nc)), link}
}

// during runs load while it pings the server. It fails if PONGs wait behind more than a second of the link's bytes for a third
// of the load, or if the server closes the connection.
func (c *pacedClient) during(t *testing.T, load func()) {
	t.Helper()
	done := make(chan struct{})
	var pings sync.WaitGroup
	var total, late int64
	pings.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
			}
			before := c.link.Received()
			if err := c.nc.FlushTimeout(wait.Timeout); err != nil {
				t.Errorf("ping: %v", err)
				return
			}
			ahead := c.link.Received() - before
			total += ahead
			if c.link.Needs(ahead) > time.Second {
				late += ahead
			}
		}
	})
	defer func() {
		close(done)
		pings.Wait()
		if late > total/3 {
			t.Errorf("%d of %d bytes were queued more than a second ahead of a PONG", late, total)
		}
	}()
	load()
}

func putValues(t *testing.T, js jetstream.JetStream, n, size int, key func(int) string) {
	t.Helper()
	for i := range n {
		must(js.PublishAsync("$KV.b."+key(i), make([]byte, size), jetstream.WithStallWait(wait.Timeout)))
	}
	select {
	case <-js.PublishAsyncComplete():
	case <-time.After(wait.Timeout):
		t.Fatal("the puts were not acknowledged")
	}
}

func numbered(i int) string { return fmt.Sprint("k", i) }

// expectRevisions reads the revisions from 1 to last.
func expectRevisions(t *testing.T, last int, next func() uint64) {
	for want := uint64(1); want <= uint64(last); want++ {
		if got := next(); got != want {
			t.Errorf("received revision %d, want %d", got, want)
			return
		}
	}
}

// pushed and pulled start a watcher of the bucket b. Their result returns the next revision, or 0 after a timeout.
func pushed(t *testing.T, js jetstream.JetStream) func() uint64 {
	ctx, cancel := context.WithTimeout(t.Context(), 2*wait.Timeout)
	t.Cleanup(cancel)
	w := must(must(js.KeyValue(ctx, "b")).WatchAll(ctx))
	return func() uint64 {
		for e := range w.Updates() {
			if e != nil {
				return e.Revision()
			}
		}
		return 0
	}
}

func pulled(t *testing.T, js jetstream.JetStream) func() uint64 {
	ctx, cancel := context.WithTimeout(t.Context(), 2*wait.Timeout)
	t.Cleanup(cancel)
	messages := must(must(js.OrderedConsumer(ctx, "KV_b", jetstream.OrderedConsumerConfig{})).Messages())
	t.Cleanup(messages.Stop)
	return func() uint64 {
		m, err := messages.Next(jetstream.NextContext(ctx))
		if err != nil {
			return 0
		}
		return must(m.Metadata()).Sequence.Stream
	}
}

func TestWatchersArePaced(t *testing.T) {
	t.Parallel()
	const limits = "max_pending: 1MB\nmax_payload: 512KB\n"
	for _, c := range []struct {
		name           string
		watchers, keys int
		start          func(*testing.T, jetstream.JetStream) func() uint64
	}{
		{"push", 1, 400, pushed},
		{"pull", 1, 400, pulled},
		{"many", 40, 10, pushed},
		{"websocket", 1, 400, pushed},
		{"routed", 2, 200, pushed},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			config := jetstream.KeyValueConfig{Bucket: "b"}
			var s *process.Server
			var client *pacedClient
			switch c.name {
			case "routed": // The client's server has no replica. Some megabytes cross the route before the pause does.
				s, config.Placement = process.NewCluster(t, 3, "")[0], &jetstream.Placement{Tags: []string{"n1"}}
			case "websocket":
				address := must(port.Address())
				s = process.New(t, limits+fmt.Sprintf("websocket { listen: %q, no_tls: true }", address))
				client = connectPaced(t, "ws://", address, 10*process.Mbit)
			default:
				s = process.New(t, limits)
			}
			if client == nil {
				client = connectPaced(t, "", s.Addr, 10*process.Mbit)
			}
			js := must(jetstream.New(s.Connect(t), jetstream.WithDefaultTimeout(wait.Timeout)))
			must(js.CreateKeyValue(t.Context(), config))
			putValues(t, js, c.keys, 10_000, numbered)

			client.during(t, func() {
				var watchers sync.WaitGroup
				for range c.watchers {
					watchers.Go(func() { expectRevisions(t, c.keys, c.start(t, client.js)) })
				}
				watchers.Wait()
			})
		})
	}
}

// Together, the watchers ask for more than the queue between two servers holds.
func TestPullWatchersOnAnotherServerLoseNothing(t *testing.T) {
	servers, network := process.NewNetworkedCluster(t, 3, "")
	s := servers[0]
	js := must(jetstream.New(s.Connect(t), jetstream.WithDefaultTimeout(wait.Timeout)))
	must(js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b", Placement: &jetstream.Placement{Tags: []string{"n1"}}}))
	putValues(t, js, 100, 50_000, numbered)
	network.Slow(200 * process.Mbit)
	var watchers sync.WaitGroup
	for range 24 {
		watchers.Go(func() { expectRevisions(t, 100, pulled(t, js)) })
	}
	watchers.Wait()
}

// The burst is far larger than the change window, but it fits into the watcher's flow control window.
func TestPacedWatcherSkipsNothingOfABurst(t *testing.T) {
	t.Parallel()
	s := process.New(t, "kv { change_log_size: 256KB }")
	client := connectPaced(t, "", s.Addr, 5*process.Mbit)
	kv := must(must(jetstream.New(s.Connect(t), jetstream.WithDefaultTimeout(wait.Timeout))).
		CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b"}))
	next := pushed(t, client.js)
	client.during(t, func() {
		for range 180 {
			must(kv.Put(t.Context(), "k", make([]byte, 10_000)))
		}
		expectRevisions(t, 180, next)
	})
}

func TestSlowConsumerIsLoggedByName(t *testing.T) {
	t.Parallel()
	s := process.New(t, "max_pending: 1MB\nmax_payload: 512KB\n")
	stuck := must(net.Dial("tcp", s.Addr))
	defer stuck.Close()
	fmt.Fprint(stuck, "CONNECT {\"name\":\"branch-7\"}\r\nSUB a 1\r\n")
	nc := s.Connect(t)
	wait.True(t, "the warning", func() bool {
		for range 4 {
			nc.Publish("a", make([]byte, 500_000))
		}
		for line := range strings.Lines(s.LogTail(20)) {
			if strings.Contains(line, "[WRN] Slow Consumer") && strings.Contains(line, "branch-7") {
				return true
			}
		}
		return false
	})
}
