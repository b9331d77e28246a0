//go:build unix

package links

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

func TestMain(m *testing.M) {
	effort.Overlap()
	os.Exit(m.Run())
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// must is for setup, which fails only if the test itself is broken.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// site is a server, or a cluster, with a fast connection to it.
type site struct {
	server *process.Server // which the readers connect to
	js     jetstream.JetStream
	tls    *tls.Config
	env    []string // of the tool
}

func plainServer(t *testing.T) *site { return configuredServer(t, "") }

func configuredServer(t *testing.T, config string) *site {
	api := must(port.Address())
	s := process.New(t, fmt.Sprintf("kv { http: %q }\n%s", api, config))
	s.API = api
	return newSite(t, s, nil, append(os.Environ(), "XDG_CONFIG_HOME="+t.TempDir()))
}

// secureCluster starts three servers as "cleat init" configures them, with TLS and users.
func secureCluster(t *testing.T) *site {
	c := process.Start(t, process.Options{})
	return newSite(t, c.Servers[0], c.TLS, c.Env(process.App))
}

func newSite(t *testing.T, s *process.Server, secure *tls.Config, env []string) *site {
	js := must(jetstream.New(s.Connect(t), jetstream.WithDefaultTimeout(time.Minute)))
	must(js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "locks", LimitMarkerTTL: time.Minute}))
	must(js.Publish(t.Context(), "$KV.locks.small", []byte("v")))
	// The default timeout is under test.
	return &site{s, js, secure, append(env, "NATS_TIMEOUT=5s")}
}

// load is the content of a bucket, and the link through which it is read.
type load struct {
	name             string
	keys, valueBytes int
	mbit             int
	timed            bool // the targets for speed and latency apply
}

// large reports whether one value needs longer than the timeouts of clients. It then holds up gets and locks too.
func (l load) large() bool { return l.valueBytes > 100_000 }

// key returns the name of a key, in one of 60 groups.
func key(i int) string { return fmt.Sprintf("g%02d.key%d", i%60, i) }

// values returns text that hardly compresses.
func (l load) values() map[string]string {
	random, values := rand.New(rand.NewPCG(1, 2)), map[string]string{}
	for i := range l.keys {
		value := make([]byte, l.valueBytes)
		for j := range value {
			value[j] = byte('a' + random.IntN(26))
		}
		values[key(i)] = string(value)
	}
	return values
}

// create adds an empty bucket with a retention window.
func (s *site) create(t *testing.T, bucket string) {
	_, err := s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: bucket, Metadata: map[string]string{"cleat.retain": "1h"}})
	check(t, err)
}

func (s *site) fill(t *testing.T, bucket string, values map[string]string) {
	for keys := range slices.Chunk(slices.Sorted(maps.Keys(values)), 200) {
		var acks []jetstream.PubAckFuture
		for _, key := range keys {
			acks = append(acks, must(s.js.PublishAsync("$KV."+bucket+"."+key, []byte(values[key]))))
		}
		for _, ack := range acks {
			select {
			case <-ack.Ok():
			case err := <-ack.Err():
				t.Fatal(err)
			}
		}
	}
}

// client is one reader, with a link of its own.
type client struct {
	*testing.T
	*site
	load
	ctx     context.Context
	bucket  string
	want    map[string]string
	link    *process.Link
	address string // of the server, through the link
}

// read runs the readers at the same time, because they mostly wait.
func (s *site) read(t *testing.T, l load, readers map[string]func(*client)) {
	want := l.values()
	s.create(t, l.name)
	s.fill(t, l.name, want)
	var running sync.WaitGroup
	defer running.Wait()
	for name, read := range readers {
		running.Go(func() {
			t.Run(l.name+"/"+name, func(t *testing.T) {
				link := process.NewLink(process.LinkOptions{Rate: l.mbit * process.Mbit, RoundTrip: 80 * time.Millisecond})
				t.Cleanup(link.Close)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute+3*link.Needs(int64(l.keys*l.valueBytes)))
				defer cancel()
				began := time.Now()
				read(&client{t, s, l, ctx, l.name, want, link, must(link.To(s.server.Addr))})
				t.Logf("%.1f s, of which %d bytes need %.1f s", time.Since(began).Seconds(), link.Received(), link.Needs(link.Received()).Seconds())
			})
		})
	}
}

// connect returns a connection with the recommended options, which must last until the end of the test.
func (c *client) connect() jetstream.JetStream {
	options := []nats.Option{cleatkv.Failover(), nats.Timeout(20 * time.Second)}
	if c.tls != nil {
		options = append(options, nats.Secure(c.tls.Clone()), nats.UserInfo(process.App, process.Password))
	}
	nc, err := nats.Connect(c.address, options...)
	check(c, err)
	c.Cleanup(func() {
		if n := nc.Stats().Reconnects; n > 0 || !nc.IsConnected() {
			c.Errorf("the connection was lost, and has reconnected %d times", n)
		}
		nc.Close()
	})
	return must(jetstream.New(nc))
}

func (c *client) open(js jetstream.JetStream, bucket string) *cleatkv.Bucket {
	b, err := cleatkv.Open(c.ctx, js, bucket)
	check(c, err)
	return b
}

// sharing runs a transfer on a connection that also holds a lock and gets a small value.
func (c *client) sharing(transfer func(jetstream.JetStream)) {
	js := c.connect()
	if c.large() {
		transfer(js)
		return
	}
	lock, err := c.open(js, "locks").Lock(c.ctx, fmt.Sprint("lock", rand.Uint64()))
	check(c, err)
	defer func() { _ = lock.Unlock() }()
	locks, err := js.KeyValue(c.ctx, "locks")
	check(c, err)
	var getting sync.WaitGroup
	defer getting.Wait()
	ctx, stop := context.WithCancel(c.ctx)
	defer stop()
	getting.Go(func() {
		var slowest time.Duration
		for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			began := time.Now()
			if _, err := locks.Get(c.ctx, "small"); err != nil {
				c.Errorf("a get failed: %v", err)
				return
			}
			slowest = max(slowest, time.Since(began))
		}
		c.Logf("the slowest get took %s", slowest)
		if limit := 4 * time.Second; slowest > limit || c.timed && slowest > time.Second {
			c.Errorf("a get took %s", slowest)
		}
	})
	transfer(js)
	if err := context.Cause(lock.Context()); err != nil {
		c.Errorf("the lock was lost: %v", err)
	}
}

// timing returns a function that checks the time since this call against the bytes on the link.
func (c *client) timing() func() {
	began, before := time.Now(), c.link.Received()
	return func() {
		if took, needs := time.Since(began), c.link.Needs(c.link.Received()-before); c.timed && took > needs*13/10 {
			c.Errorf("it took %s, but its bytes need %s", took, needs)
		}
	}
}

// tool returns a command that reaches the server through the link.
func (c *client) tool(args ...string) *exec.Cmd { return c.toolAt(c.address, args...) }

func (c *client) toolAt(address string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(c.ctx, must(process.Command())[0], append([]string{"--server", address}, args...)...)
	cmd.Env = c.env
	return cmd
}

// has checks the values that a reader has received, and that the link has carried them once.
func (c *client) has(got map[string]string) {
	c.Helper()
	if !maps.Equal(got, c.want) {
		c.Errorf("received %d keys that differ from the bucket's %d", len(got), len(c.want))
	}
	c.carriedOnce()
}

// carriedOnce allows for headers and for base64.
func (c *client) carriedOnce() {
	c.Helper()
	bytes := int64(c.keys * c.valueBytes)
	if carried, n := c.link.Received(), c.link.Connections(); carried < bytes*6/10 || carried > bytes*16/10 || n != 1 {
		c.Errorf("%d connections have carried %d bytes for %d bytes of values", n, carried, bytes)
	}
}

var (
	// Each large value needs 6.8 s, which exceeds the timeout of a request and the silence that ends a watch.
	largeValues = load{name: "large", keys: 2, valueBytes: 850_000, mbit: 1}
	smallValues = load{name: "small", keys: 600, valueBytes: 2000, mbit: 1}
)

func TestLargeValues(t *testing.T) {
	t.Parallel()
	plainServer(t).read(t, largeValues, readers)
}

func TestSmallValuesWithTLSOnThreeServers(t *testing.T) {
	t.Parallel()
	secureCluster(t).read(t, smallValues, readers)
}

func TestTargets(t *testing.T) {
	effort.Long(t)
	for name, start := range map[string]func(*testing.T) *site{"one server": plainServer, "TLS and three servers": secureCluster} {
		t.Run(name, func(t *testing.T) {
			s := start(t)
			s.read(t, load{name: "30MB", keys: 15_000, valueBytes: 2000, mbit: 10, timed: true}, readers)
			s.read(t, load{name: "5MB", keys: 2500, valueBytes: 2000, mbit: 1, timed: true}, readers)
			s.read(t, load{name: "large", keys: 12, valueBytes: 1_000_000, mbit: 1}, readers)
		})
	}
}

func TestOtherLanguages(t *testing.T) {
	effort.Long(t)
	watch := func(command ...string) func(*client) {
		return func(c *client) {
			out, err := process.Output(exec.CommandContext(c.ctx, command[0], append(command[1:], c.address, c.bucket)...))
			check(c, err)
			if want := fmt.Sprintln(c.keys, c.keys*c.valueBytes); out != want {
				c.Errorf("received the keys and bytes %q, want %q", out, want)
			}
			c.carriedOnce()
		}
	}
	plainServer(t).read(t, load{name: "30MB", keys: 15_000, valueBytes: 2000, mbit: 10}, map[string]func(*client){
		"Python":     watch(process.Python(t), "testdata/watch.py"),
		"JavaScript": watch("node", "../../compat/js/load.js"),
	})
}
