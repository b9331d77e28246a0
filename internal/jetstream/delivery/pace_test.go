package delivery

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

const (
	testPendingMax = 16 << 20
	testValueBytes = 128 << 10
)

// fullSocket is a paced connection that takes nothing.
type fullSocket struct {
	client *broker.Client
	closed atomic.Bool
}

func (*fullSocket) Offer([]byte) (int, bool, error) { return 0, true, nil }
func (*fullSocket) Acknowledged() uint64            { return 0 }
func (*fullSocket) StartWriter()                    {}
func (*fullSocket) Flushed()                        {}
func (*fullSocket) Unsent() int                     { return 0 }
func (*fullSocket) WriteDeadline() time.Duration    { return time.Hour }
func (s *fullSocket) Abort(bool, error)             { s.closed.Store(true) }

// settled returns the bytes that wait for the client once its consumer has stopped.
func (s *fullSocket) settled() int {
	time.Sleep(time.Second)
	_, _, pending := s.client.Output()
	return pending
}

// consumeOnFullSocket starts a consumer without acknowledgements or flow control. Its client has subscribed to D.c.
func (g *group) consumeOnFullSocket(cfg api.ConsumerConfig) *fullSocket {
	g.t.Helper()
	s := new(fullSocket)
	s.client = g.account.Broker().NewClient(1, s, testPendingMax)
	s.client.Bind(g.account, broker.Identity{}, broker.Traits{Headers: true})
	g.t.Cleanup(s.client.Kill)
	cfg.Name, cfg.AckPolicy = "c", api.AckNone
	if err := s.client.Subscribe("D.c", cfg.DeliverGroup, "1"); err != nil {
		g.t.Fatal(err)
	}
	consumer.Normalize(&cfg, &g.config)
	g.set.CreateLocal(g.machine, &api.ConsumerCreateRequest{Config: cfg}, 0, func(_ *api.ConsumerInfo, refused *api.Error) {
		if refused != nil {
			g.t.Fatal(refused)
		}
	})
	return s
}

// watchOnFullSocket starts an ordered pull consumer, which has no flow control to hold it back.
func (g *group) watchOnFullSocket() *fullSocket {
	g.t.Helper()
	s := g.consumeOnFullSocket(api.ConsumerConfig{MaxDeliver: 1, Replicas: 1, MemoryStorage: true})
	g.account.Publish(nil, "$JS.API.CONSUMER.MSG.NEXT.KV_b.c", "D.c", nil, []byte(`{"batch":100000}`))
	return s
}

func (g *group) putLarge(prefix string, bytes int) {
	for i := range bytes / testValueBytes {
		g.apply(stream.AppendPublish(nil, fmt.Sprint("$KV.b.", prefix, i), nil, make([]byte, testValueBytes)))
	}
}

func TestConsumerWaitsForASlowClient(t *testing.T) {
	for _, c := range []struct{ name, stream, queue string }{
		{"watcher", "KV_b", ""},
		{"queue group", "KV_b", "workers"},
		{"copy of a bucket in a plain stream", "COPY", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := bucket(t)
				g.initial.Name = c.stream
				g.putLarge("k", 3*testPendingMax)
				s := g.consumeOnFullSocket(api.ConsumerConfig{DeliverSubject: "D.c", DeliverGroup: c.queue})
				if pending := s.settled(); s.closed.Load() || pending > testPendingMax/2 {
					t.Errorf("%d bytes wait; closed as a slow consumer: %v", pending, s.closed.Load())
				}
			})
		})
	}
}

func TestPullWatcherWaitsForASlowClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		g.putLarge("k", testPendingMax/2)
		s := g.consumeOnFullSocket(api.ConsumerConfig{})
		g.account.Publish(nil, "$JS.API.CONSUMER.MSG.NEXT.KV_b.c", "D.c", nil, []byte(`{"batch":500}`))
		if pending := s.settled(); pending == 0 || pending > 1<<20 {
			t.Errorf("%d bytes wait", pending)
		}
	})
}

func TestWatcherRunsAheadOnlyWithChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		g.putLarge("initial", viewAhead*3/2)
		s := g.watchOnFullSocket()
		if pending := s.settled(); pending > 1<<20 {
			t.Errorf("%d bytes of initial values wait", pending)
		}
		g.put("change")
		if pending := s.settled(); pending < viewAhead || pending > viewAhead+1<<20 {
			t.Errorf("%d bytes of initial values wait before a change", pending)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		s := g.watchOnFullSocket()
		g.putLarge("change", viewAhead*3/2)
		if pending := s.settled(); pending < viewAhead*3/2 {
			t.Errorf("only %d bytes of changes wait", pending)
		}
	})
}

// A durable consumer never repeats a delivery without acknowledgements, so a client that drains must get them all.
func TestUnsubscribeKeepsTheDeliveriesOfADurableConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		s := g.consumeOnFullSocket(api.ConsumerConfig{DeliverSubject: "D.c", Durable: "c"})
		g.putLarge("k", 1<<20)
		before := s.settled()
		s.client.Unsubscribe("1", 0)
		if after := s.settled(); before < 1<<20 || after != before {
			t.Errorf("%d of %d bytes are left", after, before)
		}
	})
}

// An ephemeral consumer that is not ordered never repeats a delivery either. Little may wait, because it is all sent.
func TestUnsubscribeKeepsTheFewDeliveriesOfAPlainConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		s := g.consumeOnFullSocket(api.ConsumerConfig{DeliverSubject: "D.c"})
		g.putLarge("k", 8<<20)
		before := s.settled()
		s.client.Unsubscribe("1", 0)
		counted := int(g.set.Get("c").Info().Delivered.Consumer) * testValueBytes
		if after := s.settled(); before > 1<<20 || after != before || counted == 0 || after < counted {
			t.Errorf("%d of %d bytes are left, and %d count as delivered", after, before, counted)
		}
	})
}

func TestEveryConsumerWaitsBeyondTheServersBound(t *testing.T) {
	for _, stream := range []string{"KV_b", "COPY"} {
		synctest.Test(t, func(t *testing.T) {
			g := bucket(t)
			g.initial.Name = stream
			g.account.Broker().WaitingMax = 1 << 20
			s := g.consumeOnFullSocket(api.ConsumerConfig{DeliverSubject: "D.c", Durable: "c"})
			s.client.Send(nil, string(make([]byte, 2<<20)))
			s.client.Flush()
			g.putLarge("k", 8<<20)
			if pending := s.settled() - 2<<20; pending > 0 {
				t.Errorf("%s: %d bytes of deliveries wait", stream, pending)
			}
		})
	}
}

func TestSlowWorkerStopsNoOtherBeyondTheServersBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		g.initial.Name = "COPY"
		g.account.Broker().WaitingMax = 1 << 20
		s := g.consumeOnFullSocket(api.ConsumerConfig{})
		s.client.Send(nil, string(make([]byte, 2<<20)))
		s.client.Flush()
		var received atomic.Int64
		g.account.Subscribe("D.fast", "", func(*broker.Msg) { received.Add(1) })
		for _, reply := range []string{"D.c", "D.fast"} {
			g.account.Publish(nil, "$JS.API.CONSUMER.MSG.NEXT.COPY.c", reply, nil, []byte(`{"batch":500}`))
		}
		g.putLarge("k", 10*testValueBytes)
		s.settled()
		if received.Load() != 5 {
			t.Errorf("the fast worker received %d of its 5 messages", received.Load())
		}
	})
}

func TestRestartAfterAPause(t *testing.T) {
	const ms = int64(time.Millisecond)
	for _, c := range []struct {
		name            string
		pause           int64
		atLeast, atMost int // in the first 50 ms after the pause
	}{{"slow link", 4000 * ms, restartBytesMin, 4 * restartBytesMin}, {"fast link", 40 * ms, 4 << 20, 16 << 20}} {
		var r restart
		now := 1000_000 * ms
		if r.room(now, false) < turnBytesMax {
			t.Fatal("a consumer that was never paused is limited")
		}
		r.sent = 4 << 20
		r.room(now, true)
		now += c.pause
		for end := now + 50*ms; now < end; now += ms {
			r.sent += r.room(now, false)
		}
		if r.sent < c.atLeast || r.sent > c.atMost {
			t.Errorf("%s: %d bytes were sent", c.name, r.sent)
		}
		if r.room(now+600*ms, false) < turnBytesMax {
			t.Errorf("%s: the limit has not ended", c.name)
		}
	}
}
