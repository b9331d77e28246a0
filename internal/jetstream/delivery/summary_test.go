package delivery

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

func TestSummariesTellWatchersWithAndWithoutClients(t *testing.T) {
	g := bucket(t)
	g.pushWatcher("bound", "k")
	g.durable("worker")
	q := &api.ConsumerCreateRequest{Config: api.ConsumerConfig{Name: "left", DeliverSubject: "nobody", AckPolicy: api.AckNone}}
	consumer.Normalize(&q.Config, &g.config)
	g.set.CreateLocal(g.machine, q, 0, func(*api.ConsumerInfo, *api.Error) {})

	all := g.set.Summaries()
	if len(all) != 3 {
		t.Fatalf("%d summaries", len(all))
	}
	for _, s := range all {
		if name := s.Consumer.Info().Name; s.Watcher != (name != "worker") || s.Active != (name == "bound") {
			t.Errorf("%s: watcher: %v, active: %v", name, s.Watcher, s.Active)
		}
	}
	if list := g.set.ListReplicated(); len(list) != 1 || list[0].name != "worker" {
		t.Errorf("%d consumers are replicated", len(list))
	}
}
