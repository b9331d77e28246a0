package cleatkv_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// The leader stops. One of its clients has a view, a lock and many writes in flight. Another never reconnects, so the
// stop takes three seconds. The leader also serves the view of a client whose own server has no replica.
func TestPlannedStopFailsNoWriteAndStallsNoView(t *testing.T) {
	c := process.Start(t, process.Options{Profile: process.Bare, Servers: 4})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	connect := func(server int, options ...nats.Option) *cleatkv.Client {
		client := must(cleatkv.Connect(ctx, c.URLs(server), append(options, nats.DontRandomize())...))
		t.Cleanup(client.Close)
		return client
	}
	admin := connect(0)
	must(admin.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "B", Replicas: 3}))
	group := must(admin.Stream(ctx, "KV_B")).CachedInfo().Cluster
	leader := slices.IndexFunc(c.Servers, func(s *process.Server) bool { return s.Name == group.Leader })
	outsider := slices.IndexFunc(c.Servers, func(s *process.Server) bool {
		return s.Name != group.Leader && !slices.ContainsFunc(group.Replicas, func(p *jetstream.PeerInfo) bool { return p.Name == s.Name })
	})
	must(connect(leader, nats.NoReconnect()).AccountInfo(ctx))
	client, remote := connect(leader), must(connect(outsider).Open(ctx, "B"))
	kv, b := must(client.KeyValue(ctx, "B")), must(client.Open(ctx, "B"))
	lock, views := must(b.Lock(ctx, "lock")), []*cleatkv.View{must(b.View(ctx, "flag")), must(remote.View(ctx, "flag"))}
	defer views[0].Close()
	defer views[1].Close()

	writes := []func(key string) error{
		func(key string) error { return errorOf(kv.Put(ctx, key, nil)) },
		func(key string) error { return errorOf(b.Count(ctx, key, 1)) },
		func(key string) error { return b.Update(ctx, putting(key, key+".b")) },
		func(key string) error { return b.Update(ctx, putting(key), lock.Fence()) },
	}
	var running, started sync.WaitGroup
	var ended atomic.Bool
	defer running.Wait()
	defer ended.Store(true)
	for i := range effort.Pick(20, 2000) {
		started.Add(1)
		running.Go(func() {
			write, key := writes[i%len(writes)], fmt.Sprint("k", i)
			err := write(key)
			for started.Done(); err == nil && !ended.Load(); {
				err = write(key)
			}
			if err != nil {
				t.Errorf("writer %d: %v", i, err)
			}
		})
	}
	started.Wait()
	var stopped atomic.Bool
	running.Go(func() {
		check(c.Servers[leader].Stop())
		stopped.Store(true)
	})
	wait.True(t, "the client to move", func() bool { return client.Conn().Stats().Reconnects > 0 })
	revision := must(remote.Commit(ctx, putting("flag")))
	for i, view := range views {
		wait.True(t, "the view to change", func() bool { return view.Snapshot().Revision() >= revision })
		if stopped.Load() {
			t.Errorf("view %d has waited for the end of the stop", i)
		}
	}
	wait.True(t, "the stop", stopped.Load)
	check(lock.Context().Err())
}
