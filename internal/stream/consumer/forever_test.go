package consumer

import (
	"math"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// The maximum duration means forever: it must not overflow into an immediate redelivery or an expired consumer.
func TestLongestTimesAreForEver(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()
	const most = time.Duration(math.MaxInt64)
	for _, cfg := range []api.ConsumerConfig{
		{AckWait: most, InactiveThreshold: most},
		{BackOff: []time.Duration{most}, MaxDeliver: 2},
	} {
		cfg.Durable, cfg.AckPolicy = "C", api.AckExplicit
		Normalize(&cfg, &api.StreamConfig{})
		c := New(memory.New(), Spec{Stream: "S", Name: "C", Config: cfg, Created: now, Start: Start{Seq: 1}}, nil, now)
		if c.Expired(now) {
			t.Errorf("%+v: it counts as not used for too long", cfg)
		}
		again := func(what string) {
			t.Helper()
			if seq, ok := c.acks.Due(now, func(uint64, int) {}); ok {
				t.Errorf("message %d is sent again at once, after %s", seq, what)
			}
		}
		c.acks.Deliver(1, now)
		again("it was delivered")
		for _, body := range []string{"-NAK " + most.String(), `-NAK {"delay":9223372036854775807}`} {
			a, ok := ParseAck("$JS.ACK.S.C.1.1.1.0.0", []byte(body))
			if !ok {
				t.Fatal(body)
			}
			c.Acknowledge(a, &Turn{Now: now})
			again(body)
		}
		turn := &Turn{Reader: memory.New(), Now: now, MsgsMax: 1, BytesMax: 1, Interest: func(string, string) bool { return true }}
		c.Ask(Pull{Reply: "r", Batch: 1, Expires: most, IdleHeartbeat: time.Second}, turn)
		if len(turn.Out) > 0 {
			t.Errorf("a request that waits for ever is answered: %s", turn.Out[0].Header)
		}
		c.Run(turn)
		if len(turn.Out) > 0 {
			t.Errorf("a request that waits for ever is ended: %s", turn.Out[0].Header)
		}
		later := time.Date(9999, 12, 31, 0, 0, 0, 0, time.UTC)
		c.Pause(&later)
		if !c.paused(now) || c.Deadline() < now {
			t.Errorf("it is paused until %v, and is not: %t; the next turn is due at %d", later, c.paused(now), c.Deadline())
		}
	}
}
