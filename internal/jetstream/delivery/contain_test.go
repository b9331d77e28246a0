package delivery

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

func TestPanicStopsOneConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		var poisoned atomic.Bool
		g.set.binds = func(subject, queue string) bool {
			if poisoned.Load() && subject == "bad" {
				panic("poisoned")
			}
			return g.account.Binds(subject, queue)
		}
		g.set.interest, g.set.feeds = g.set.binds, g.set.binds
		good, bad := g.listen("good"), g.listen("bad")
		for _, name := range []string{"good", "bad"} {
			q := &api.ConsumerCreateRequest{Config: api.ConsumerConfig{Name: name, DeliverSubject: name, AckPolicy: api.AckNone}}
			consumer.Normalize(&q.Config, &g.config)
			g.set.CreateLocal(g.machine, q, 0, func(_ *api.ConsumerInfo, refused *api.Error) {
				if refused != nil {
					t.Fatal(refused)
				}
			})
		}
		durable := g.durable("durable")
		synctest.Wait()
		poisoned.Store(true)
		g.account.Publish(nil, nextPrefix+"KV_b.durable", "bad", nil, nil)
		g.set.sched.do(func(*worker) { panic("poisoned") })
		g.put("a")
		g.put("b")
		synctest.Wait()
		if len(good) != 2 || g.set.Get("bad") != nil {
			t.Errorf("the healthy watcher got %d of 2 changes; the other one is %v", len(good), g.set.Get("bad"))
		}
		if !durable.failed.Load() || g.set.Get("durable") != durable {
			t.Error("the replicated consumer should be stopped, and kept")
		}
		for len(bad) > 0 {
			if m := <-bad; m.data != "" {
				t.Errorf("a stopped consumer delivered %+v", m)
			}
		}
		durable.Delete()
		if g.set.Get("durable") != nil {
			t.Error("the stopped consumer cannot be deleted")
		}
	})
}
