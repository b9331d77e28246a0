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

// pushToFullSocket starts a push consumer without acknowledgements or flow control.
func (g *group) pushToFullSocket(cfg api.ConsumerConfig) *fullSocket {
	g.t.Helper()
	s := new(fullSocket)
	s.client = g.account.Broker().NewClient(1, s, testPendingMax)
	s.client.Bind(g.account, broker.Identity{}, broker.Traits{Headers: true})
	g.t.Cleanup(s.client.Kill)
	cfg.Name, cfg.DeliverSubject, cfg.AckPolicy = "c", "D.c", api.AckNone
	if err := s.client.Subscribe(cfg.DeliverSubject, cfg.DeliverGroup, "1"); err != nil {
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
				s := g.pushToFullSocket(api.ConsumerConfig{DeliverGroup: c.queue})
				if pending := s.settled(); s.closed.Load() || pending > testPendingMax/2 {
					t.Errorf("%d bytes wait; closed as a slow consumer: %v", pending, s.closed.Load())
				}
			})
		})
	}
}

func TestWatcherRunsAheadOnlyWithChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := bucket(t)
		g.putLarge("initial", viewAhead*3/2)
		s := g.pushToFullSocket(api.ConsumerConfig{})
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
		s := g.pushToFullSocket(api.ConsumerConfig{})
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
		s := g.pushToFullSocket(api.ConsumerConfig{Durable: "c"})
		g.putLarge("k", 1<<20)
		before := s.settled()
		s.client.Unsubscribe("1", 0)
		if after := s.settled(); before < 1<<20 || after != before {
			t.Errorf("%d of %d bytes are left", after, before)
		}
	})
}
