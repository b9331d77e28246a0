package monitor

import (
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// A NATS client waits for the server to speak first. It gets an error that names the port's purpose.
func TestClientOnTheMonitoringPort(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := (wrongPortListener{l, time.Minute}).Accept(); err == nil {
			defer c.Close()
			io.Copy(io.Discard, c)
		}
	}()
	_, err = nats.Connect(l.Addr().String(), nats.Timeout(time.Minute))
	if err == nil || !strings.Contains(err.Error(), "This is the HTTP monitoring port") {
		t.Errorf("got %v", err)
	}
}

func TestSpareConnectionIsResetAfterTheGreeting(t *testing.T) {
	c, err := net.Dial("tcp", strings.TrimPrefix(start(t, &sample{}, ""), "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(time.Minute))
	if got, err := io.ReadAll(c); string(got) != greeting || !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("read %q, then %v; want the greeting, then a reset", got, err)
	}
}
