package cli

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// TestFailover in test/chaos checks the effect behind a real load balancer.
func TestReconnectPauseIsRandom(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go serveWithoutResponders(l, `"jetstream":true`)
	s, err := (&Options{Settings: Settings{URL: l.Addr().String()}, NoContext: true, Timeout: time.Minute}).Connect(t.Context(), io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	o := &s.Conn.Opts
	for transport, jitter := range map[string]time.Duration{"TCP": o.ReconnectJitter, "TLS": o.ReconnectJitterTLS} {
		if longest := o.ReconnectWait + jitter; jitter < longest/2 || longest > nats.DefaultReconnectWait {
			t.Errorf("%s: the pause is %s to %s; want at most %s, and half of it random", transport, o.ReconnectWait, longest, nats.DefaultReconnectWait)
		}
	}
}
