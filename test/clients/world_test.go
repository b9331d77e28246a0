//go:build linux

package clients

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

var only = flag.String("programs", "", "run only the programs whose names match this regular expression, such as js")

// programs returns the command of each language's program.
func programs(t *testing.T) map[string][]string {
	root, err := process.Root()
	must(t, err)
	if _, err := os.Stat(filepath.Join(root, "clients/js-client/dist/index.js")); err != nil {
		t.Skip("the JavaScript packages are not built: run make deps")
	}
	dir, python := t.TempDir(), process.Python(t)
	must(t, os.CopyFS(dir, os.DirFS("testdata")))
	must(t, os.MkdirAll(filepath.Join(dir, "node_modules/@cleatkv"), 0o700))
	for link, target := range map[string]string{
		"node_modules/@cleatkv/client": "clients/js-client",
		"cleatkv":                      "clients/python/src/cleatkv",
		"cleat_lock":                   "clients/python/src/cleat_lock",
	} {
		must(t, os.Symlink(filepath.Join(root, target), filepath.Join(dir, link)))
	}
	_, err = process.Output(exec.Command("go", "build", "-o", filepath.Join(dir, "app"), "testdata/app.go"))
	must(t, err)
	commands := map[string][]string{
		"go":          {filepath.Join(dir, "app")},
		"js":          {"node", filepath.Join(dir, "app.mjs")},
		"python":      {python, "-B", filepath.Join(dir, "app.py")},
		"python-sync": {python, "-B", filepath.Join(dir, "app_sync.py")},
	}
	maps.DeleteFunc(commands, func(name string, _ []string) bool { return !regexp.MustCompile(*only).MatchString(name) })
	return commands
}

// state has the keys below "data.", and their values.
type state = map[string]string

// world is a scenario's bucket, and the programs that use it.
type world struct {
	*process.Cluster
	t        *testing.T
	programs map[string][]string
	name     string
	js       jetstream.JetStream
	bucket   *cleatkv.Bucket
	apps     []*app
}

func newWorld(t *testing.T, c *process.Cluster, programs map[string][]string, name string) *world {
	w := &world{Cluster: c, t: t, programs: programs, name: name}
	for _, s := range c.Servers {
		wait.For(t, s.Name+" is healthy", s.Healthy)
	}
	var err error
	w.js, err = jetstream.New(c.Servers[0].Connect(t, nats.MaxReconnects(-1), nats.PingInterval(5*time.Second), func(o *nats.Options) error {
		o.AllowReconnect = true
		return nil
	}))
	must(t, err)
	w.create()
	w.eventually("the bucket opens", func(ctx context.Context) (err error) {
		w.bucket, err = cleatkv.Open(ctx, w.js, name)
		return err
	})
	return w
}

// eventually repeats a request, which must be safe to repeat.
func (w *world) eventually(what string, request func(context.Context) error) {
	w.t.Helper()
	wait.For(w.t, what, func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
		defer cancel()
		return request(ctx)
	})
}

func (w *world) create() {
	w.eventually("the bucket is created", func(ctx context.Context) error {
		_, err := w.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: w.name, Replicas: len(w.Servers), LimitMarkerTTL: time.Second,
			Metadata: map[string]string{"cleat.compact_after": ""}}) // That default forbids a stream purge of a live key.
		return err
	})
}

func (w *world) cleat(args ...string) {
	w.t.Helper()
	_, err := process.Output(w.Cleat(process.App, args...))
	must(w.t, err)
}

// leader returns the index of the bucket's leader.
func (w *world) leader() (index int) {
	w.eventually("the bucket has a leader", func(ctx context.Context) error {
		stream, err := w.js.Stream(ctx, "KV_"+w.name)
		if err != nil {
			return err
		}
		index = slices.IndexFunc(w.Servers, func(s *process.Server) bool { return s.Name == stream.CachedInfo().Cluster.Leader })
		return wait.Holds(func() bool { return index >= 0 })()
	})
	return index
}

// commit stores values in one transaction. An empty value deletes its key.
func (w *world) commit(values state, options ...cleatkv.PutOption) {
	w.t.Helper()
	w.eventually("a commit", func(ctx context.Context) error {
		return w.bucket.Update(ctx, func(tx *cleatkv.Tx) error {
			for key, value := range values {
				if value == "" {
					tx.Delete(key)
				} else {
					tx.Put(key, []byte(value), options...)
				}
			}
			return nil
		})
	})
}

// stored returns the matching keys as the servers have them.
func (w *world) stored(filter string) (values state) {
	w.eventually("a listing", func(ctx context.Context) error {
		values = state{}
		for e, err := range w.bucket.Range(ctx, filter, cleatkv.RangeOptions{}) {
			if err != nil {
				return err
			}
			values[e.Key] = string(e.Value)
		}
		return nil
	})
	return values
}

// start starts the programs, and waits until they answer. urls is called for each.
func (w *world) start(user string, urls func() string) {
	w.launch(user, urls)
	w.each(func(a *app) error { return a.ask("status").err() })
}

func (w *world) launch(user string, urls func() string) {
	// The short form shares its machine with other tests, so only the long one has the default TTL.
	ttl := effort.Pick("40", "10")
	for name, command := range w.programs {
		cmd := exec.Command(command[0], slices.Concat(command[1:], []string{w.name, name, ttl})...)
		cmd.Env = append(w.Env(user), "NATS_URL="+urls())
		input, err := cmd.StdinPipe()
		must(w.t, err)
		output, end, err := os.Pipe()
		must(w.t, err)
		w.t.Cleanup(func() { output.Close() })
		cmd.Stdout = end
		process.Background(w.t, cmd)
		end.Close()
		w.apps = append(w.apps, &app{name: name, input: input, output: output, replies: json.NewDecoder(output)})
	}
}

// startAt starts the programs on one server.
func (w *world) startAt(server int) { w.start(process.App, func() string { return w.URLs(server) }) }

// each runs a check for all programs at the same time.
func (w *world) each(check func(*app) error) {
	w.t.Helper()
	var checks sync.WaitGroup
	for _, a := range w.apps {
		checks.Go(func() {
			if err := check(a); err != nil {
				w.t.Errorf("%s: %v", a.name, err)
			}
		})
	}
	checks.Wait()
	if w.t.Failed() {
		w.t.FailNow()
	}
}

// await waits until the status of each program passes a check.
func (w *world) await(check func(*app, reply) error) {
	w.t.Helper()
	w.each(func(a *app) error {
		return wait.Poll(wait.Timeout, func() error {
			status := a.ask("status")
			if err := status.err(); err != nil {
				return wait.Abort(err)
			}
			return check(a, status)
		})
	})
}

// awaitViews waits until each view is current, and shows what the servers have.
func (w *world) awaitViews() {
	w.t.Helper()
	want := w.stored("data.>")
	w.await(func(a *app, status reply) error {
		if last := a.shown[max(len(a.shown)-1, 0):]; status.Stale != "" || len(last) == 0 || !maps.Equal(last[0], want) {
			return fmt.Errorf("the view shows %v, want %v; its error is %q", last, want, status.Stale)
		}
		return nil
	})
}

// awaitMembers waits until each program is registered.
func (w *world) awaitMembers() {
	w.t.Helper()
	wait.True(w.t, "all programs are registered", func() bool { return len(w.stored("members.>")) == len(w.apps) })
}

func (w *world) requireLocks() {
	w.t.Helper()
	w.each(func(a *app) error {
		if status := a.ask("status"); !status.Held {
			return fmt.Errorf("it has lost its lock: %+v", status)
		}
		return nil
	})
}

// app is a running program. It answers one line at a time.
type app struct {
	name  string
	shown []state // by its view, up to the last status

	input   io.Writer
	output  *os.File
	replies *json.Decoder
}

type reply struct {
	Number      int
	Code, Error string

	Held          bool
	Server, Stale string
	Shown         []state
}

func (r reply) err() error {
	if r.Code != "" {
		return fmt.Errorf("%s: %s", r.Code, r.Error)
	}
	return nil
}

func (a *app) ask(words ...string) (r reply) {
	a.output.SetReadDeadline(time.Now().Add(2 * wait.Timeout))
	fmt.Fprintln(a.input, strings.Join(words, " "))
	if err := a.replies.Decode(&r); err != nil {
		return reply{Code: "broken", Error: err.Error()}
	}
	a.shown = append(a.shown, r.Shown...)
	return r
}

// expect returns an error unless a call succeeds with a number.
func (a *app) expect(number int, words ...string) error {
	if r := a.ask(words...); r.Code != "" || r.Number != number {
		return fmt.Errorf("%v: got %d, want %d (%v)", words, r.Number, number, r.err())
	}
	return nil
}
