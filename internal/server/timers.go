package server

import (
	"sync"
	"time"
)

// A client is pinged first so long after its CONNECT was accepted, to learn its round trip time early. Not before: clients give up
// on a server that sends PING while they wait for the PONG that ends their handshake.
const (
	firstPing       = 2 * time.Second
	firstPingSpread = time.Second
)

// timers end a connection that is silent, that does not authenticate, or whose credentials expire.
type timers struct {
	mu      sync.Mutex
	stopped bool
	limit   *time.Timer
	ping    *time.Timer
	pongs   int // PINGs sent since the last PONG
	pinged  time.Time
	rtt     time.Duration
}

// startPings has due called after a time, in place of the call that was planned, and again whenever next says so.
func (t *timers) startPings(after time.Duration, due func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ping != nil {
		t.ping.Stop()
	}
	if !t.stopped {
		t.ping = time.AfterFunc(after, due)
	}
}

// next runs once per interval. It reports whether the client is to be pinged, or has left too many pings without an answer.
func (t *timers) next(interval time.Duration, pingMax int, quiet bool) (ping, stale bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !quiet {
		t.pongs = 0 // Whatever it sent shows that it lives.
	}
	if t.pongs >= pingMax {
		return false, true
	}
	if ping = quiet || t.pinged.IsZero(); ping {
		t.pongs++
		t.pinged = time.Now()
	}
	if !t.stopped {
		t.ping.Reset(interval)
	}
	return ping, false
}

// ponged notes the answer to a ping.
func (t *timers) ponged() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pongs > 0 {
		t.rtt = max(time.Since(t.pinged), 1)
	}
	t.pongs = 0
}

func (t *timers) roundTrip() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.rtt
}

// endAt has end called at a time, in place of the limit before. The zero time is no limit.
func (t *timers) endAt(at time.Time, end func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.limit != nil {
		t.limit.Stop()
	}
	if !at.IsZero() && !t.stopped {
		t.limit = time.AfterFunc(time.Until(at), end)
	}
}

func (t *timers) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stopped = true
	for _, timer := range []*time.Timer{t.ping, t.limit} {
		if timer != nil {
			timer.Stop()
		}
	}
}
