package cleatkv_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/process"
)

// The replies are three times what the server queues for a client, and arrive more slowly than it reads them.
func TestBurstOfLargeGetsKeepsTheConnection(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{Storage: jetstream.MemoryStorage})
	must(r.kv.Put(r.ctx, "k", make([]byte, 200_000)))
	link := process.NewLink(process.LinkOptions{Rate: 800 * process.Mbit, RoundTrip: time.Millisecond})
	defer link.Close()
	client := must(cleatkv.Connect(r.ctx, must(link.To(r.nc.ConnectedAddr())), nats.PingInterval(time.Minute)))
	defer client.Close()
	client.JetStream = must(jetstream.New(client.Conn(), jetstream.WithDefaultTimeout(time.Minute)))
	kv, b := must(client.KeyValue(r.ctx, "B")), must(client.Open(r.ctx, "B"))
	for name, get := range map[string]func(context.Context) error{
		"nats.go": func(ctx context.Context) error { return errorOf(kv.Get(ctx, "k")) },
		"touch":   func(ctx context.Context) error { return errorOf(b.Touch(ctx, "k")) },
		"transaction": func(ctx context.Context) error {
			return b.Update(ctx, func(tx *cleatkv.Tx) error { return errorOf(tx.GetMany("k", "missing")) })
		},
	} {
		var running sync.WaitGroup
		var first sync.Once
		before := link.Connections()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		for range 1000 {
			running.Go(func() {
				if err := get(ctx); err != nil {
					first.Do(func() { t.Errorf("%s: %v", name, err) })
				}
			})
		}
		running.Wait()
		cancel()
		if n := link.Connections() - before; n != 0 {
			t.Errorf("%s: %d reconnects", name, n)
		}
	}
}
