package server

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

// The receiver never finishes, so the publisher is held up once and then served again. Other clients are not affected.
func TestPublisherIsThrottled(t *testing.T) {
	t.Parallel()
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

// The server reads no PONG from a publisher that it throttles, so it must not count the pings against it.
func TestThrottledPublisherIsNotStale(t *testing.T) {
	t.Parallel()
	s := start(t, Options{PingInterval: time.Hour, PingMax: 2})
	var queue broker.WorkQueue
	throttled := make(chan *broker.Client, 1)
	s.broker.Account("$G").Subscribe("work", "", func(m *broker.Msg) {
		queue.Add(m.Out, 1<<30)
		m.Client.Dismissible().LimitPingInterval(20 * time.Millisecond) // The stall lasts for many such intervals.
		throttled <- m.Client
	})
	p := dial(t, s)
	p.send(quiet + "PUB work 0\r\n\r\n")
	client := <-throttled
	time.Sleep(200 * time.Millisecond)
	if conn := client.Dismissible(); conn != nil {
		conn.LimitPingInterval(0)
	}
	if n := s.Totals().StaleConnections; n != 0 {
		t.Fatalf("%d stale connections", n)
	}
}
