package consumer

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

type currentStream struct{}

func (currentStream) Current() bool      { return true }
func (currentStream) StrictResume() bool { return false }

// A client answers a flow control request even if it has missed the deliveries before it.
func TestBlockedWatcherInDoubtConfirmsNothing(t *testing.T) {
	s := newTestStream(t, 1)
	s.begin()
	s.put("k.a", "1")
	s.put("k.b", "2")
	s.commit(nil)
	cfg := api.ConsumerConfig{Name: "c", DeliverSubject: "in", AckPolicy: api.AckNone, FlowControl: true, IdleHeartbeat: time.Second}
	c := New(s.engine, Spec{Stream: "S", Name: "c", Config: cfg, Start: StartOf(s.engine, &cfg), Watched: currentStream{}}, nil, 0)
	run := func(now time.Duration, bytes int) []Out {
		turn := Turn{Reader: s.engine, Now: int64(now), MsgsMax: 1, BytesMax: bytes, Interest: func(string, string) bool { return true }}
		c.Run(&turn)
		return turn.Out
	}
	run(0, 1000) // This delivery is lost.
	c.Doubt()
	for _, o := range run(time.Second, 0) {
		c.FlowReply(o.Reply, 0, int64(time.Second))
	}
	if confirmed := c.Receipt().Confirmed; confirmed != 0 {
		t.Errorf("delivery %d counts as confirmed", confirmed)
	}
	if deadline := time.Duration(c.Deadline()); deadline <= time.Second {
		t.Errorf("the next turn is due at %v", deadline)
	}
}
