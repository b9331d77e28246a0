package delivery

import (
	"fmt"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// A lagging watcher does not run on the shard goroutine, where it could block on a disk read.
func TestLaggingWatcherIsNotInline(t *testing.T) {
	g := bucket(t)
	q := &api.ConsumerCreateRequest{Config: api.ConsumerConfig{Name: "w", DeliverSubject: "D.w", AckPolicy: api.AckNone}}
	consumer.Normalize(&q.Config, &g.config)
	g.set.CreateLocal(g.machine, q, 0, func(_ *api.ConsumerInfo, refused *api.Error) {
		if refused != nil {
			t.Fatal(refused)
		}
	})
	c := g.set.Get("w")
	c.mu.Lock()
	c.held = true // Deliver nothing.
	c.mu.Unlock()
	inline := func() bool {
		g.set.wakeLater(c)
		g.set.wakes.Lock()
		defer g.set.wakes.Unlock()
		return len(g.set.wakes.inline) > 0
	}
	if !inline() {
		t.Error("a current watcher does not run inline")
	}
	for i := range turnMsgsMax + 1 {
		g.put(fmt.Sprint(i))
	}
	if inline() {
		t.Error("a lagging watcher runs inline")
	}
}

// A consumer that is deleted and recreated in one log entry starts over.
func TestConsumerRecreatedInOneEntry(t *testing.T) {
	g := bucket(t)
	g.put("k")
	old := g.durable("d")
	ch := g.listen("P")
	if _, count, seq, number := g.pull("d", ch); count != 1 || seq != 1 || number != 1 {
		t.Fatalf("message %d comes for the %dth time, as delivery %d", seq, count, number)
	}
	g.apply(
		stream.AppendPublish(nil, "$KV.b.l", nil, nil),
		append([]byte{byte(stream.KindConsumerGone)}, (&consumer.Gone{Name: "d"}).Encode()...),
		g.service.CreateCommand(&consumer.Create{Config: old.Config()}),
	)
	// The old one leaves the set before it stops taking requests, so wait for the new one.
	for deadline := time.Now().Add(5 * time.Second); (g.set.Get("d") == old || g.set.Get("d") == nil) && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	if _, count, seq, number := g.pull("d", ch); count != 1 || seq != 1 || number != 1 {
		t.Errorf("the new consumer begins with message %d for the %dth time, as delivery %d", seq, count, number)
	}
}
