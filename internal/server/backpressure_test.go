package server

import (
	"testing"

	"github.com/cleatkv/cleat/internal/broker"
)

// The receiver never finishes, so the publisher is held up once and then served again. Other clients are not affected.
func TestPublisherIsThrottled(t *testing.T) {
	s := start(t, Options{})
	publisher, other := dial(t, s), dial(t, s)
	for _, p := range []*peer{publisher, other} {
		p.send("CONNECT {\"verbose\":false}\r\n")
		p.until()
	}
	var queue broker.WorkQueue
	s.broker.Account("$G").Subscribe("work", "", func(m *broker.Msg) { queue.Add(m.Out, 1<<30) })
	for range 2 {
		publisher.send("PUB work 0\r\n\r\n")
		publisher.until()
		other.until()
	}
	var stalls int64
	for _, c := range s.Connections(false) {
		stalls += c.Stalls
	}
	if stalls != 1 {
		t.Errorf("connections stalled %d times, want 1", stalls)
	}
}
