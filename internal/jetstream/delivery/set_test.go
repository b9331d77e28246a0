package delivery

import (
	"fmt"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// The goroutine that owns a replica reads nothing from the disk for a watcher that lags.
func TestWatcherThatLagsIsNotPrompt(t *testing.T) {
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
	c.held = true // So that nothing is delivered.
	c.mu.Unlock()
	prompt := func() bool {
		g.set.wakeLater(c)
		g.set.wakes.Lock()
		defer g.set.wakes.Unlock()
		return len(g.set.wakes.prompt) > 0
	}
	if !prompt() {
		t.Error("a watcher that has everything has to wait")
	}
	for i := range turnMsgsMax + 1 {
		g.put(fmt.Sprint(i))
	}
	if prompt() {
		t.Error("a watcher is prompt that is far behind")
	}
}

// A consumer that is made in the same moment in which one of its name is deleted starts over.
func TestConsumerRecreatedAtOnce(t *testing.T) {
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
