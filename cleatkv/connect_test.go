package cleatkv_test

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
)

// Failovers are tested in test/clients.
func TestConnect(t *testing.T) {
	r := newRig(t, "no_auth_user: a, authorization { users: [{user: a, password: pw}] }", jetstream.KeyValueConfig{})
	closed, silent := must(net.Listen("tcp", "127.0.0.1:0")), must(net.Listen("tcp", "127.0.0.1:0"))
	defer silent.Close()
	check(closed.Close())

	r.is(errorOf(cleatkv.Connect(r.ctx, r.url, nats.UserInfo("a", "wrong"))), cleatkv.ErrDenied)
	r.is(errorOf(cleatkv.Connect(r.ctx, closed.Addr().String())), cleatkv.ErrUnavailable)
	r.is(errorOf(cleatkv.Connect(r.ctx, silent.Addr().String(), nats.Timeout(50*time.Millisecond))), cleatkv.ErrUnavailable)

	client := must(cleatkv.Connect(r.briefly(), closed.Addr().String()+","+r.url, nats.UserInfo("a", "pw"), nats.DontRandomize()))
	check(must(client.Open(r.ctx, "B")).Update(r.ctx, putting("k")))
	if got := must(must(client.KeyValue(r.ctx, "B")).Get(r.ctx, "k")).Value(); string(got) != "v" {
		t.Errorf("got %q", got)
	}
	client.Close()
	if !client.Conn().IsClosed() {
		t.Error("the connection is still open")
	}
}

// A connection that is made after its caller has left would otherwise reconnect forever.
func TestCanceledConnectLeavesNoConnection(t *testing.T) {
	t.Parallel()
	server := must(net.Listen("tcp", "127.0.0.1:0"))
	defer server.Close()
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error)
	go func() { result <- errorOf(cleatkv.Connect(ctx, server.Addr().String(), nats.Timeout(time.Minute))) }()
	conn := must(server.Accept())
	defer conn.Close()
	cancel()
	if err := <-result; !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v", err)
	}
	must(io.WriteString(conn, "INFO {}\r\nPONG\r\n"))
	check(conn.SetReadDeadline(time.Now().Add(2500 * time.Millisecond))) // The watchdog would close it later.
	must(io.ReadAll(conn))
}
