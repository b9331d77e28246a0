package natskv

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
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
