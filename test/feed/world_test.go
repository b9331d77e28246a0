//go:build unix

package feed

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// defaults are those of "cleat init", except that a second stands for the day after which markers are compacted.
const defaults = "kv { buckets: [{ match: \"*\", retain: 24h, audit: true, compact_after: 1s }] }\n"

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// link is a dialer that can be down.
type link struct{ down atomic.Bool }

func (l *link) Dial(network, address string) (net.Conn, error) {
	if l.down.Load() {
		return nil, net.ErrClosed
	}
	return net.Dial(network, address)
}

func connect(t *testing.T, url string, options ...nats.Option) jetstream.JetStream {
	nc := must(nats.Connect(url, append(options, nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond),
		nats.DontRandomize(), nats.Timeout(wait.Timeout))...))
	t.Cleanup(nc.Close)
	return must(jetstream.New(nc, jetstream.WithDefaultTimeout(20*time.Second)))
}

// bucketOn returns the configuration of a bucket with one replica, on the given server unless that is "".
func bucketOn(name, server string) jetstream.StreamConfig {
	c := jetstream.StreamConfig{Name: "KV_" + name, Subjects: []string{"$KV." + name + ".>"}, MaxMsgsPerSubject: 2,
		AllowRollup: true, AllowDirect: true, Discard: jetstream.DiscardNew, Replicas: 1}
	if server != "" {
		c.Placement = &jetstream.Placement{Tags: []string{server}}
	}
	return c
}

func create(t *testing.T, js jetstream.JetStream, c jetstream.StreamConfig) {
	wait.For(t, "the creation of "+c.Name, func() error {
		_, err := js.CreateStream(t.Context(), c)
		return err
	})
}

// replica is a mirror or source of the bucket b.
type replica struct {
	js     jetstream.JetStream
	name   string
	mirror bool
}

// addCopies creates a mirror and a source.
func addCopies(t *testing.T, js jetstream.JetStream, server, domain string) (all []replica) {
	for _, r := range []replica{{js, "mirror" + server, true}, {js, "source" + server, false}} {
		c := bucketOn(r.name, server)
		origin := &jetstream.StreamSource{Name: "KV_b", Domain: domain,
			SubjectTransforms: []jetstream.SubjectTransformConfig{{Source: "$KV.b.>", Destination: c.Subjects[0]}}}
		if r.mirror {
			c.Subjects, c.Mirror = nil, origin
		} else {
			c.Sources = append(c.Sources, origin)
		}
		create(t, js, c)
		all = append(all, r)
	}
	return all
}

type values map[string]string

func (want values) differ(got values) error {
	if !maps.Equal(got, want) {
		return fmt.Errorf("got %v, want %v", got, want)
	}
	return nil
}

func awaitBucket(t *testing.T, js jetstream.JetStream, name string, want values) {
	t.Helper()
	wait.For(t, "the keys of "+name, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		b, err := natskv.Open(ctx, js, name)
		if err != nil {
			return err
		}
		got := values{}
		if err := b.Scan(ctx, natskv.WatchOptions{Filter: ">"}, func(e *natskv.Entry) {
			if e.Exists() {
				got[e.Key] = string(e.Value)
			}
		}); err != nil {
			return err
		}
		return want.differ(got)
	})
}

func awaitView(t *testing.T, v *cleatkv.View, want values) {
	t.Helper()
	wait.For(t, "the view", func() error {
		if err := v.Err(); err != nil {
			return err
		}
		got := values{}
		for e := range v.Snapshot().All() {
			got[e.Key] = string(e.Value)
		}
		return want.differ(got)
	})
}

// awaitCompaction waits until the bucket b has no entry of a key.
func awaitCompaction(t *testing.T, js jetstream.JetStream, key string) {
	b := must(natskv.Open(t.Context(), js, "b"))
	wait.True(t, "the compaction of "+key, func() bool {
		e, err := b.Last(t.Context(), key)
		return err == nil && e.Revision == 0
	})
}

// world is a hub of three servers, and a leaf. The bucket b is on n0, so that copies on n0 read a local replica, those on
// n1 request pages, and those on the leaf use a consumer.
type world struct {
	*testing.T
	hub, edge *process.Cluster
	js        jetstream.JetStream
	kv        jetstream.KeyValue
	copies    []replica
}

func newWorld(t *testing.T, metadata map[string]string) *world {
	leaves := must(port.Address())
	w := &world{T: t}
	w.hub = process.Start(t, process.Options{Servers: 3, Profile: process.Bare, Extra: defaults, Edit: func(s *process.Server, text string) string {
		if s.Name == "n2" {
			text += fmt.Sprintf("\nleafnodes { listen: %q }\n", leaves)
		}
		return inDomain(text, "hub")
	}})
	w.edge = process.Start(t, process.Options{Servers: 1, Profile: process.Bare, Write: func(_ int, s *process.Server, _ []string) string {
		return fmt.Sprintf("server_name: edge\nlisten: %q\nhttp: %q\njetstream { store_dir: %q, domain: edge }\n"+
			"leafnodes { remotes: [{ url: \"nats-leaf://%s\" }] }\n%s", s.Addr, s.HTTP, s.Data(), leaves, defaults)
	}})
	w.js = connect(t, w.hub.URLs(2))
	origin := bucketOn("b", "n0")
	origin.AllowMsgTTL, origin.Metadata = true, metadata
	create(t, w.js, origin)
	w.kv = must(w.js.KeyValue(t.Context(), "b"))
	w.copies = slices.Concat(addCopies(t, w.js, "n0", ""), addCopies(t, w.js, "n1", ""), addCopies(t, connect(t, w.edge.URLs(0)), "", "hub"))
	return w
}

func inDomain(config, domain string) string {
	return strings.Replace(config, "store_dir:", "domain: "+domain+", store_dir:", 1)
}

// absent runs fn while n1 and the leaf are down. With restart, the origin then loses its change window.
func (w *world) absent(restart bool, fn func()) {
	down := []*process.Server{w.hub.Servers[1], w.edge.Servers[0]}
	for _, s := range down {
		s.Kill()
	}
	fn()
	if restart {
		down = append(down, w.hub.Servers[0])
		check(w.hub.Servers[0].Stop()) // After a kill, the replay of its log would refill the window.
	}
	for _, s := range down {
		check(s.Launch())
	}
}

// missed returns what a copy reports as missed for good.
func (r replica) missed(t *testing.T) *api.Missed {
	var info api.StreamInfo
	wait.For(t, "the state of "+r.name, func() error { return natskv.APIOf(r.js).Request(t.Context(), "STREAM.INFO.KV_"+r.name, nil, &info) })
	if r.mirror {
		return info.Mirror.Missed
	}
	return info.Sources[0].Missed
}

// past lists the changes that a bucket retains, and reports whether it presents them as complete.
func past(t *testing.T, js jetstream.JetStream, bucket string) (all []api.PastEntry, complete bool) {
	b := must(natskv.Open(t.Context(), js, bucket))
	cutoff := must(b.Changes(t.Context(), ">", api.ReadAtRequest{Changes: &api.RevisionRange{From: 1}}, func(e *api.PastEntry) error {
		all = append(all, *e)
		return nil
	}))
	return all, cutoff.IsZero()
}
