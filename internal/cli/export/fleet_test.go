package export

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// fleet is a real server with the bucket B, from which hosts export files.
type fleet struct {
	kvclient.Client
	t      *testing.T
	ctx    context.Context
	store  jetstream.KeyValue
	stream jetstream.Stream
}

func newFleet(t *testing.T, cfg jetstream.KeyValueConfig) *fleet {
	if runtime.GOOS == "windows" {
		t.Skip("SKIPPED: the server does not run on Windows")
	}
	f := &fleet{t: t, ctx: t.Context()}
	server, err := embedded.Start()
	f.check(err)
	t.Cleanup(func() { f.check(server.Close()) })
	f.connect(server.URL())
	cfg.Bucket = "B"
	f.store, err = f.JS.CreateKeyValue(f.ctx, cfg)
	f.check(err)
	f.stream, err = f.JS.Stream(f.ctx, "KV_B")
	f.check(err)
	return f
}

func (f *fleet) connect(url string, options ...nats.Option) {
	nc, err := nats.Connect(url, options...)
	f.check(err)
	f.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	f.check(err)
	f.Session = &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: js, Timeout: time.Minute}
}

func (f *fleet) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// until waits for a function to report no error.
func (f *fleet) until(condition func() error) {
	f.t.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(2 * time.Millisecond) {
		if err := condition(); err == nil || time.Now().After(end) {
			f.check(err)
			return
		}
	}
}

// plan plans a nested, pruning import of a file or of a section.
func (f *fleet) plan(prefix, text string) *kvclient.Import {
	scope := prefix + ".>"
	file, err := keyfile.Read([]byte(text), keyfile.Options{Format: keyfile.JSON, Prefix: prefix, Nested: true, Flatten: true})
	f.check(err)
	entries, err := f.Entries(f.ctx, "B", scope, true)
	f.check(err)
	shape, _, err := kvclient.ShapeSearch{Client: f.Client, Bucket: "B"}.Covering(f.ctx, scope)
	f.check(err)
	if shape != nil {
		entries[shape.Key()] = shape
	}
	wanted, err := file.Keys.PlaceShape(prefix, kvclient.Values(entries).Shapes())
	f.check(err)
	plan, err := f.NewImport(f.ctx, "B", scope, entries, wanted, scope)
	f.check(err)
	return plan
}

func (f *fleet) apply(plan *kvclient.Import) {
	f.t.Helper()
	if len(plan.Changes) > 0 {
		_, err := plan.Apply(f.ctx)
		f.check(err)
	}
}

func (f *fleet) put(key, value string, options ...jetstream.PublishOpt) {
	_, err := f.JS.Publish(f.ctx, "$KV.B."+key, []byte(value), options...)
	f.check(err)
}

func (f *fleet) compact() { f.check(f.store.PurgeDeletes(f.ctx, jetstream.DeleteMarkersOlderThan(-1))) }

func (f *fleet) purge(filter string) {
	info, err := f.stream.Info(f.ctx) // Without a sequence, the purge of a recently deleted key is refused.
	f.check(err)
	f.check(f.stream.Purge(f.ctx, jetstream.WithPurgeSubject("$KV.B."+filter), jetstream.WithPurgeSequence(info.State.LastSeq+1)))
}

func (f *fleet) awaitGone(key string, meanwhile func()) {
	f.until(func() error {
		if _, err := f.store.Get(f.ctx, key); !errors.Is(err, jetstream.ErrKeyNotFound) {
			meanwhile()
			return errors.Join(errors.New(key+" has not expired"), err)
		}
		return nil
	})
}

// expire gives the bucket a short TTL until a key has expired. It keeps rewriting the spared keys.
func (f *fleet) expire(key string, spared ...string) {
	entries, err := f.Entries(f.ctx, "B", ">", false)
	f.check(err)
	rewrite := func() {
		time.Sleep(50 * time.Millisecond)
		for _, key := range spared {
			f.put(key, string(entries[key].Value()))
		}
	}
	setTTL := func(ttl time.Duration) {
		rewrite()
		cfg := f.stream.CachedInfo().Config
		cfg.MaxAge, cfg.Duplicates = ttl, time.Second
		_, err := f.JS.UpdateStream(f.ctx, cfg)
		f.check(err)
	}
	setTTL(time.Second)
	f.awaitGone(key, rewrite)
	setTTL(0)
	rewrite()
}

// host runs a watch.
type host struct {
	*fleet
	renderer Renderer
	file     File
	stop     func() // nil while it is stopped

	mu   sync.Mutex
	got  []delivery
	last delivery // since the start
}

// delivery is a file that a host has written, or its reason not to.
type delivery struct {
	text   string // compact JSON with sorted names, if it is JSON
	warned bool
	held   error
}

func nested(prefix string) Renderer {
	return Renderer{Filter: prefix + ".>", Prefix: prefix, Format: keyfile.JSON, Nested: true}
}

func (f *fleet) newHost(r Renderer) *host {
	h := &host{fleet: f, renderer: r, file: File{Path: filepath.Join(f.t.TempDir(), "live"), Warn: func(error) {}}}
	f.t.Cleanup(h.halt)
	h.start()
	return h
}

func (h *host) start() {
	if h.stop != nil {
		return
	}
	ctx, cancel := context.WithCancel(h.ctx)
	var running sync.WaitGroup
	h.last, h.stop = delivery{}, func() { cancel(); running.Wait() }
	source := Source{Client: h.Client, Bucket: "B", Renderer: &h.renderer, Notify: func(string) {}}
	running.Go(func() {
		if err := source.Watch(ctx, h.file, 0, h.deliver); ctx.Err() == nil {
			h.t.Errorf("the watch has ended: %v", err)
		}
	})
}

func (h *host) halt() {
	if h.stop != nil {
		h.stop()
	}
	h.stop = nil
}

func (h *host) deliver(c *Content, _ kvclient.Version, err error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil {
		h.last = delivery{held: err}
		return err
	}
	h.last = delivery{text: string(c.Data), warned: len(c.Warnings) > 0}
	var value any
	if json.Unmarshal(c.Data, &value) == nil {
		h.last.text = encode(value)
	}
	h.got = append(h.got, h.last)
	_, err = h.file.Replace(c)
	return err
}

func (h *host) await(what string, ok func(delivery) bool) (d delivery) {
	h.t.Helper()
	h.until(func() error {
		h.mu.Lock()
		defer h.mu.Unlock()
		d = h.last
		if !ok(d) {
			return errors.Join(fmt.Errorf("the host of %s has %.300s, want %.300s", h.renderer.Filter, d.text, what), d.held)
		}
		return nil
	})
	return d
}

func (h *host) awaitText(text string) delivery {
	h.t.Helper()
	return h.await(text, func(d delivery) bool { return d.text == text })
}

func (h *host) awaitHold() {
	h.t.Helper()
	h.await("a hold", func(d delivery) bool { return d.held != nil })
}

func encode(value any) string {
	data, _ := json.Marshal(value)
	return string(data)
}
