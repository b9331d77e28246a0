//go:build linux

package chaos

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

// followers are unmodified clients: watchers, and members that write their key once after each reconnect.
type followers struct {
	t       *testing.T
	seen    map[string]*atomic.Uint64 // the latest revision of each watcher
	members []string
}

// start connects one of each kind to the first of the servers.
func (f *followers) start(servers []*process.Server, suffix int) {
	t := f.t
	connect := func(options ...nats.Option) jetstream.KeyValue {
		nc, err := nats.Connect(urlsOf(servers), append(options, nats.DontRandomize(), nats.MaxReconnects(-1))...)
		must(t, err)
		t.Cleanup(nc.Close)
		return openServices(t, nc)
	}
	watcher := func(name string) *atomic.Uint64 {
		f.seen[fmt.Sprint(name, suffix)] = new(atomic.Uint64)
		return f.seen[fmt.Sprint(name, suffix)]
	}
	w, err := connect().WatchAll(t.Context())
	must(t, err)
	go func(seen *atomic.Uint64) {
		for e := range w.Updates() {
			if e != nil {
				seen.Store(e.Revision())
			}
		}
	}(watcher("go"))
	for _, library := range []string{"nats", "@nats-io/kv"} {
		cmd := exec.CommandContext(t.Context(), "node", "../../compat/js/watch.js", "services", library, "")
		cmd.Env = append(os.Environ(), "CLEAT_COMPAT_URLS="+strings.ReplaceAll(urlsOf(servers), "nats://", ""))
		out, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		t.Cleanup(func() { _ = cmd.Wait() })
		go func(seen *atomic.Uint64) {
			for lines := bufio.NewScanner(out); lines.Scan(); {
				revision, _ := strconv.ParseUint(lines.Text(), 10, 64)
				seen.Store(revision)
			}
		}(watcher(library))
	}
	for _, name := range []string{"", fmt.Sprint("named", suffix)} {
		key := fmt.Sprintf("members.m%d", len(f.members))
		f.members = append(f.members, key)
		kv := connect(nats.Name(name), nats.ReconnectHandler(func(nc *nats.Conn) {
			_ = nc.Publish("$KV.services."+key, nil) // The member does not check the outcome.
		}))
		_, err := kv.Put(t.Context(), key, nil)
		must(t, err)
	}
}

func openServices(t *testing.T, nc *nats.Conn) (kv jetstream.KeyValue) {
	js, err := jetstream.New(nc)
	must(t, err)
	untilDone(t, "open the bucket", func(ctx context.Context) (err error) {
		kv, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "services", Replicas: 3,
			Metadata: map[string]string{"cleat.ephemeral": "members.>", "cleat.session_ttl": sessionTTL.String()}})
		return err
	})
	return kv
}

// current writes a key, and requires that all watchers have it within a limit after a start.
func (f *followers) current(kv jetstream.KeyValue, start time.Time, limit time.Duration) {
	var revision uint64
	untilDone(f.t, "write", func(ctx context.Context) (err error) {
		revision, err = kv.Put(ctx, "config", nil)
		return err
	})
	for name, seen := range f.seen {
		for seen.Load() < revision {
			time.Sleep(50 * time.Millisecond)
			if time.Since(start) > limit {
				f.t.Fatalf("watcher %s is at revision %d of %d after %s", name, seen.Load(), revision, limit)
			}
		}
	}
	f.t.Logf("%d watchers are current after %s", len(f.seen), time.Since(start).Round(100*time.Millisecond))
}

func (f *followers) listed(kv jetstream.KeyValue) {
	for _, key := range f.members {
		untilDone(f.t, key+" is listed", func(ctx context.Context) error {
			_, err := kv.Get(ctx, key)
			return err
		})
	}
}

// TestCutOff isolates each of three servers for 30 s, and then stops all for a minute.
func TestCutOff(t *testing.T) {
	effort.Long(t)
	servers, network := startNetworked(t, 3, "")
	f := &followers{t: t, seen: map[string]*atomic.Uint64{}}
	for i := range servers {
		order := append(slices.Clone(servers[i:]), servers[:i]...)
		kv := openServices(t, order[1].Connect(t))
		f.start(order, i)
		f.current(kv, time.Now(), time.Minute)
		time.Sleep(time.Second) // A server announces only the watchers that have lasted a moment for failover.
		network.Isolate(i, len(servers))
		cut := time.Now()
		f.current(kv, cut, 15*time.Second)
		time.Sleep(time.Until(cut.Add(30 * time.Second)))
		f.listed(kv)
		network.Heal()
		(&fleet{t: t, servers: servers}).untilHealth(i, true, time.Minute)
	}
	for _, s := range servers {
		s.Kill()
	}
	time.Sleep(time.Minute)
	for _, s := range servers {
		must(t, s.Launch())
	}
	started := time.Now()
	(&fleet{t: t, servers: servers}).untilHealth(0, true, time.Minute)
	kv := openServices(t, servers[0].Connect(t))
	f.current(kv, started, 2*time.Minute)
	time.Sleep(3 * sessionTTL)
	f.listed(kv)
}
