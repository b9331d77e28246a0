package descriptors

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"
)

// Connections are refused when only the reserve is left, and taken again when others have gone; who was served is served on.
func TestReserve(t *testing.T) {
	var log bytes.Buffer
	g := NewGuard(slog.New(slog.NewTextHandler(&log, nil)))
	plain, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	first, _ := net.Dial("tcp", plain.Addr().String())
	defer first.Close()
	served, err := plain.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer served.Close()
	at, ok := number(served)
	if !ok {
		t.Skip("no descriptors on this system")
	}
	g.limit = func() uint64 { return at + reserveMin + 20 } // About ten connections, with both their ends.

	l, err := g.Clients(func(string) (net.Listener, error) { return plain, nil })("")
	if err != nil {
		t.Fatal(err)
	}
	taken := make(chan net.Conn, 100)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			taken <- c
		}
	}()
	// One at a time: the dialing ends alone would use up the descriptors if they got ahead of Accept.
	const dials = 40
	var open []net.Conn
	refused := 0
	for range dials {
		c, err := net.Dial("tcp", plain.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		open = append(open, c)
		ended := make(chan struct{})
		go func() { // Ends with the connection.
			defer close(ended)
			io.Copy(io.Discard, c)
		}()
		select {
		case other := <-taken:
			open = append(open, other)
		case <-ended:
			refused++
		case <-time.After(10 * time.Second):
			t.Fatal("a connection is neither taken nor refused")
		}
	}
	if refused == 0 || refused == dials {
		t.Errorf("%d of %d connections were refused", refused, dials)
	}
	if n := strings.Count(log.String(), "too many open files"); n != 1 {
		t.Errorf("said %d times:\n%s", n, &log)
	}
	for _, c := range open {
		c.Close()
	}
	c, err := net.Dial("tcp", plain.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	select {
	case again := <-taken:
		again.Close()
	case <-time.After(5 * time.Second):
		t.Error("refused although there is room again")
	}
}

func TestReserveOf(t *testing.T) {
	for all, want := range map[uint64]uint64{200: 50, 64: 32, 1024: 256, 1 << 20: 4096} {
		if got := reserve(all); got != want {
			t.Errorf("of %d descriptors %d are kept, want %d", all, got, want)
		}
	}
}
