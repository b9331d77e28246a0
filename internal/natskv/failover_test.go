package natskv

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv/dial"
)

func TestReconnectLimit(t *testing.T) {
	var limit reconnectLimit
	for _, start := range []time.Time{time.Now(), time.Now().Add(time.Hour)} {
		allowed := 0
		for at := time.Duration(0); at <= 20*reconnectInterval; at += reconnectInterval / 100 {
			if limit.allow(start.Add(at)) {
				allowed++
			}
		}
		if allowed != reconnectBurst+20 {
			t.Errorf("%d reconnects were allowed", allowed)
		}
	}
}

func TestSendingServerCountsAsAnsweringAPing(t *testing.T) {
	for _, sending := range []bool{false, true} {
		near, far := net.Pipe()
		go func() {
			fmt.Fprint(far, "INFO {\"max_payload\":1024}\r\n")
			pings := 0
			for lines := bufio.NewScanner(far); lines.Scan(); {
				if lines.Text() != "PING" {
					continue
				}
				pings++
				if pings == 1 {
					fmt.Fprint(far, "PONG\r\n")
				} else if sending {
					go fmt.Fprint(far, "MSG large 1 999\r\nthe beginning")
				}
			}
		}()
		nc, err := nats.Connect("127.0.0.1", nats.SetCustomDialer(givenConn{near}), dial.Install)
		if err != nil {
			t.Fatal(err)
		}
		if got := (&Conn{Conn: nc}).attempt(time.Second).answersPing(t.Context()); got != sending {
			t.Errorf("sending %t, but answering %t", sending, got)
		}
		nc.Close()
	}
}

// givenConn is a dialer with one connection.
type givenConn struct{ net.Conn }

func (c givenConn) Dial(_, _ string) (net.Conn, error) { return c.Conn, nil }

func TestAttemptsLeaveASilentServer(t *testing.T) {
	nc, err := nats.Connect("127.0.0.1", nats.SetCustomDialer(&balancer{servers: []string{"silent", "healthy"}}))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	conn := &Conn{Conn: nc, Movable: true}
	attempts := API{conn: conn}.Attempts(time.Second)
	attempts.timeout = time.Minute
	err = attempts.Do(t.Context(), func(ctx context.Context) error {
		_, err := API{conn: conn}.With(attempts).roundTrip(ctx, nats.NewMsg("renew"))
		return err
	})
	if err != nil || !attempts.Repeated() {
		t.Errorf("the request ended with %v; repeated: %t", err, attempts.Repeated())
	}
}
