//go:build unix

package history

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// world is a cluster with the buckets b and locks, and two leaf nodes that copy b. The early one misses the lost writes.
type world struct {
	*testing.T
	way
	servers     []*process.Server
	edge, early *process.Server
	gateways    []string // addresses of the HTTP API
	dir, urls   string
	conn        *nats.Conn
	processes   []int // the ids of the followers' processes

	suffix  string   // of the buckets that take the writes
	hasNear bool     // the cluster has a mirror of b too
	before  contents // nil until the loss
}

type contents map[string]string

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newWorld(t *testing.T, way way) *world {
	w := &world{T: t, way: way, dir: t.TempDir(), hasNear: true}
	var leaves, urls []string
	w.servers = process.NewWrittenCluster(t, 3, func(i int, s *process.Server, routes []string) string {
		leaves, urls, w.gateways = append(leaves, must(port.Address())), append(urls, s.URL()), append(w.gateways, must(port.Address()))
		return fmt.Sprintf(`server_name: n%d, server_tags: [n%[1]d], listen: %q, http: %q
			jetstream { store_dir: data, domain: hub }
			leafnodes { listen: %q }
			kv { http: %q }
			cluster { name: c, listen: %q, routes: ["nats://%s"] }`,
			i, s.Addr, s.HTTP, leaves[i], w.gateways[i], routes[i], strings.Join(routes, `", "nats://`))
	})
	w.awaitHealth(0, 1, 2)
	w.urls = strings.Join(urls, ",")
	w.conn = must(nats.Connect(w.urls, nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond)))
	t.Cleanup(w.conn.Close)
	if slices.Contains(way.flags, "--mirror") {
		w.suffix = "-origin"
		w.each("kv", "add", "%s-origin")
	}
	w.each(append([]string{"kv", "add", "%s"}, way.flags...)...)
	near := []string{"kv", "add", "near", "--mirror", "b", "--replicas", "3"}
	if slices.Contains(way.flags, "--tags") { // It reads another server's replica.
		near = append(near[:5], "--tags", "n1")
	}
	w.cleat(near...)
	w.edge, w.early = w.leaf("edge", leaves), w.leaf("early", leaves)
	return w
}

func (w *world) leaf(name string, hub []string) *process.Server {
	s := process.NewWrittenCluster(w, 1, func(_ int, s *process.Server, _ []string) string {
		return fmt.Sprintf(`server_name: %s, listen: %q, http: %q
			jetstream { store_dir: data, domain: %[1]s }
			leafnodes { remotes: [{ urls: ["nats://%[4]s"] }] }`, name, s.Addr, s.HTTP, strings.Join(hub, `", "nats://`))
	})[0]
	w.cleat("kv", "add", "mirror", "--mirror", "b", "--mirror-domain", "hub", "-s", s.URL())
	must(must(jetstream.New(s.Connect(w))).CreateKeyValue(w.Context(),
		jetstream.KeyValueConfig{Bucket: "sourced", Sources: []*jetstream.StreamSource{{Name: "b", Domain: "hub"}}}))
	return s
}

func (w *world) ok(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) path(name string) string { return filepath.Join(w.dir, name) }
func (w *world) data(server int) string  { return filepath.Join(w.servers[server].Dir, "data") }

func (w *world) stop(servers ...int) {
	for _, i := range servers {
		w.ok(w.servers[i].Stop())
	}
}

func (w *world) start(servers ...int) {
	for _, i := range servers {
		w.ok(w.servers[i].Launch())
	}
	w.awaitHealth(servers...)
}

func (w *world) awaitHealth(servers ...int) {
	for _, i := range servers {
		wait.For(w, "health", w.servers[i].Healthy)
	}
}

func (w *world) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, must(process.Command())[0], args...)
	cmd.Env = append(os.Environ(), "NATS_URL="+w.urls, "NATS_TIMEOUT=15s", "HOME="+w.dir, "XDG_CONFIG_HOME="+w.dir)
	return cmd
}

func (w *world) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
	defer cancel()
	return process.Output(w.command(ctx, args...))
}

func (w *world) cleat(args ...string) string {
	w.Helper()
	out, err := w.try(args...)
	w.ok(err)
	return out
}

// each runs a command for both buckets, whose name replaces %s.
func (w *world) each(args ...string) {
	w.Helper()
	for _, bucket := range []string{"b", "locks"} {
		w.cleat(strings.Split(strings.ReplaceAll(strings.Join(args, "\x00"), "%s", bucket), "\x00")...)
	}
}

// background runs a command until the test ends, or until stop is called.
func (w *world) background(args ...string) (exited <-chan struct{}, stop func()) {
	ctx, stop := context.WithCancel(w.Context())
	cmd := w.command(ctx, args...)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, 2*time.Second
	p := process.Background(w, cmd)
	w.Cleanup(func() { <-p.Done() }) // A lock's holder needs the time to end its command.
	if args[0] != "lock" {           // It may exit early, and its id may then be reused.
		w.processes = append(w.processes, p.Pid())
	}
	return p.Done(), stop
}

// pause suspends the followers that are processes.
func (w *world) pause() (resume func()) {
	signal := func(s syscall.Signal) {
		for _, pid := range append(w.processes, w.edge.Pid()) {
			w.ok(syscall.Kill(pid, s))
		}
	}
	signal(syscall.SIGSTOP)
	return func() { signal(syscall.SIGCONT) }
}

// put writes keys to both buckets.
func (w *world) put(value string, keys ...string) {
	for _, bucket := range []string{"b", "locks"} {
		for _, key := range keys {
			wait.For(w, "put", func() error {
				_, err := must(jetstream.New(w.conn)).Publish(w.Context(), "$KV."+bucket+w.suffix+".v."+key, []byte(value))
				return err
			})
		}
	}
}

func (w *world) export(bucket, url string) (c contents, err error) {
	out, err := w.try("kv", "export", bucket, "v.>", "-o", "json", "-s", url)
	if err == nil {
		err = json.Unmarshal([]byte(out), &c)
	}
	return c, err
}

func (w *world) contents() (c contents) {
	wait.For(w, "export", func() (err error) {
		c, err = w.export("b"+w.suffix, w.urls)
		return err
	})
	return c
}

type history struct {
	ID, Parent, Cause string
	Branch            uint64
	Inexact           bool
}

func (w *world) history() history {
	var info struct {
		History *history `json:"cleat_history"`
	}
	wait.For(w, "stream info", func() error {
		m, err := w.conn.Request("$JS.API.STREAM.INFO.KV_b", nil, 5*time.Second)
		if err == nil && (json.Unmarshal(m.Data, &info) != nil || info.History == nil) {
			err = fmt.Errorf("no history in %s", m.Data)
		}
		return err
	})
	return *info.History
}
