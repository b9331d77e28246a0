package compat

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

// What an account holds is kept within its limits, wherever its buckets are and whoever writes; what is purged can be
// written again. Another account is not concerned.
func TestClusterAccountQuota(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 4, `accounts {
  A { users: [{user: a, password: a}], jetstream { max_file: 1MB } }
  B { users: [{user: b, password: b}], jetstream: enabled }
}
no_auth_user: b`)
	ctx := testContext(t)
	open := func(s *process.Server, user string) jetstream.JetStream {
		js, err := jetstream.New(s.Connect(t, nats.UserInfo(user, user), nats.IgnoreDiscoveredServers()))
		must(t, err)
		return js
	}
	var as []jetstream.JetStream
	var buckets []jetstream.KeyValue
	for _, s := range servers {
		as = append(as, open(s, "a"))
	}
	for i, replicas := range []int{1, 3} {
		kv, err := as[i].CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: fmt.Sprint("q", i), Replicas: replicas})
		must(t, err)
		buckets = append(buckets, kv)
	}
	value := []byte(strings.Repeat("v", 20_000))
	full := func(err error) bool {
		var refused *jetstream.APIError
		return errors.As(err, &refused) && refused.ErrorCode == 10002
	}
	fill := func() (stored int) {
		for i := 0; ; i++ {
			kv, err := as[i%len(as)].KeyValue(ctx, fmt.Sprint("q", i%len(buckets)))
			must(t, err)
			if _, err := kv.Put(ctx, fmt.Sprint("k", i), value); full(err) {
				break
			} else if err != nil {
				t.Fatal(err)
			}
			if stored += len(value) * (1 + 2*(i%2)); stored > 4<<20 { // Each server may let through what the last count has left.
				t.Fatalf("%d bytes are stored in an account that may hold %d", stored, 1<<20)
			}
		}
		if stored < 1<<19 { // Each replica counts.
			t.Errorf("full with %d bytes", stored)
		}
		return stored
	}
	fill()
	eventually(t, "every server refuses", func() bool {
		for i := range as {
			kv, err := as[i].KeyValue(ctx, "q0")
			must(t, err)
			if _, err := kv.Put(ctx, "k", value); !full(err) {
				return false
			}
		}
		return true
	})
	must(t, buckets[0].Delete(ctx, "k0"))
	other, err := open(servers[0], "b").CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "q"})
	must(t, err)
	_, err = other.Put(ctx, "k", value)
	must(t, err)

	for i := range buckets {
		st, err := as[0].Stream(ctx, fmt.Sprint("KV_q", i))
		must(t, err)
		must(t, st.Purge(ctx))
	}
	eventually(t, "room again", func() bool {
		for i := range as {
			kv, err := as[i].KeyValue(ctx, "q1")
			must(t, err)
			if _, err := kv.Put(ctx, "k", value); err != nil {
				return false
			}
		}
		return true
	})
}

// Writes that arrive at all servers at once, and consumers and streams that are created there at once, stay within the limits.
func TestClusterLimitsHoldForConcurrentRequests(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, `accounts { A { users: [{user: a, password: a}], jetstream { max_file: 3MB, max_consumers: 4 } } }
no_auth_user: a`)
	ctx, js := testContext(t), jetStream(t, servers[0])
	_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Replicas: 3})
	must(t, err)
	var conns []*nats.Conn
	for _, s := range servers {
		conns = append(conns, s.Connect(t))
		_, err := jetStream(t, s).Stream(ctx, "S")
		must(t, err)
	}
	// atOnce makes n requests on each server and returns how many succeeded.
	atOnce := func(n int, request func(name string) (subject string, data []byte)) int {
		var succeeded atomic.Int64
		var all sync.WaitGroup
		for i := range n * len(conns) {
			all.Go(func() {
				subject, data := request(fmt.Sprint("n", i))
				if m, err := conns[i%len(conns)].Request(subject, data, wait); err != nil {
					t.Error(subject, err)
				} else if !strings.Contains(string(m.Data), `"err_code"`) {
					succeeded.Add(1)
				}
			})
		}
		all.Wait()
		return int(succeeded.Load())
	}
	stored := atOnce(60, func(string) (string, []byte) { return "S", make([]byte, 20<<10) })
	if stored < 25 || stored > 57 { // 51 fit, and a cluster may exceed a quota by one eighth.
		t.Errorf("%d values of 20 KiB are stored on three replicas under a limit of 3 MiB", stored)
	}
	info, err := js.AccountInfo(ctx)
	must(t, err)
	equal(t, "bytes on all replicas", info.Store, uint64(3*stored*(20<<10+31)))
	equal(t, "consumers", atOnce(10, func(name string) (string, []byte) {
		return "$JS.API.CONSUMER.CREATE.S." + name, fmt.Appendf(nil, `{"stream_name":"S","config":{"durable_name":%q}}`, name)
	}), 4)
	equal(t, "streams that reserve 3 x 400 KB", atOnce(3, func(name string) (string, []byte) {
		return "$JS.API.STREAM.CREATE." + name, fmt.Appendf(nil, `{"name":%q,"num_replicas":3,"max_bytes":400000}`, name)
	}), 2)
}

func TestClusterMaxHAAssets(t *testing.T) {
	t.Parallel()
	servers := process.NewWrittenCluster(t, 3, func(i int, s *process.Server, routes []string) string {
		return fmt.Sprintf("server_name: n%d\nlisten: %q\nhttp: %q\njetstream { store_dir: %q, max_file: 1MB, limits { max_ha_assets: 1 } }\n"+
			"cluster { name: c, listen: %q, routes: [\"nats://%s\"] }\n", i, s.Addr, s.HTTP, filepath.Join(s.Dir, "data"), routes[i], strings.Join(routes, `", "nats://`))
	})
	ctx, js := testContext(t), jetStream(t, servers[0])
	create := func(name string, replicas int, maxBytes int64) error {
		_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: replicas, MaxBytes: maxBytes})
		return err
	}
	must(t, create("A", 3, 0))
	must(t, create("A", 3, 0))
	wantCode(t, create("B", 3, 0), 10005)
	for _, name := range []string{"B", "C", "D"} { // Each goes to a server that has not reserved its space yet.
		must(t, create(name, 1, 600_000))
	}
	wantCode(t, create("E", 1, 600_000), 10005)
	_, err := js.UpdateStream(ctx, jetstream.StreamConfig{Name: "B", Replicas: 3})
	wantCode(t, err, 10023)
}

// Neither more replicas nor the outage of the server that holds the data let an account exceed its quota.
func TestClusterQuotaCountsNewAndOfflineReplicas(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, `accounts { A { users: [{user: a, password: a}], jetstream { max_file: 1MB } } }
no_auth_user: a`)
	ctx, js := testContext(t), jetStream(t, servers[0])
	st, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "FULL"})
	must(t, err)
	value := make([]byte, 600_000)
	_, err = js.Publish(ctx, "FULL", value)
	must(t, err)
	refused := func(err error, code jetstream.ErrorCode) bool {
		e, ok := errors.AsType[*jetstream.APIError](err)
		return ok && e.ErrorCode == code
	}
	var holder, other *process.Server
	for _, s := range servers {
		if _, err := jetStream(t, s).UpdateStream(ctx, jetstream.StreamConfig{Name: "FULL", Replicas: 3}); !refused(err, 10047) {
			t.Fatalf("three replicas of 600 kB: %v", err)
		}
		if s.Connect(t).ConnectedServerName() == st.CachedInfo().Cluster.Leader {
			holder = s
		} else {
			other = s
		}
	}
	js = jetStream(t, other)
	_, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: "MORE", Replicas: 3, MaxMsgs: 1})
	must(t, err)
	full := func() bool {
		short, cancel := context.WithTimeout(ctx, wait/2)
		defer cancel()
		_, err := js.Publish(short, "MORE", value[:200_000], jetstream.WithExpectLastSequence(99)) // It is never stored.
		return refused(err, 10002)
	}
	eventually(t, "the account is full", full)
	holder.Kill()
	for end := time.Now().Add(time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) { // Each refusal starts a count.
		if !full() {
			t.Fatal("the offline stream is no longer counted")
		}
	}
}
