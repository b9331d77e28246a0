package delivery

import (
	"runtime"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

func TestBlockedAccountDelaysNoOtherDelivery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, release := bucket(t), make(chan struct{})
		defer close(release)
		for range runtime.GOMAXPROCS(0) {
			g.service.NewTimer("noisy", func() { <-release }).Set(g.service.Now())
			synctest.Wait()
		}
		g.put("a")
		got := g.listen("quiet")
		q := &api.ConsumerCreateRequest{Config: api.ConsumerConfig{Name: "quiet", DeliverSubject: "quiet", AckPolicy: api.AckNone}}
		consumer.Normalize(&q.Config, &g.config)
		g.set.CreateLocal(g.machine, q, 0, func(*api.ConsumerInfo, *api.Error) {})
		synctest.Wait()
		if len(got) != 1 {
			t.Errorf("%d deliveries while all workers of another account are busy", len(got))
		}
	})
}

// A watcher whose failover panics is forgotten, so that the loop neither ends nor panics again.
func TestPanicInFailoverForgetsOneWatcher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &failover{svc: bucket(t).service, remote: make(map[watcherKey]*remoteWatcher)} // Without a cluster, recreate panics.
		w := new(remoteWatcher)
		f.rememberLost(watcherKey{"$G", "KV_b", "w"}, w)
		f.check(w.lost.Add(recreateAfter))
		if len(f.remote) != 0 || f.lost != 0 {
			t.Errorf("%d watchers are left, %d of them lost", len(f.remote), f.lost)
		}
	})
}
