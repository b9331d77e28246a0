package process

import (
	"io"
	"net"
	"runtime"
	"testing"
	"time"
)

// linkTo returns a connection through a link to a server that runs serve.
func linkTo(t *testing.T, o LinkOptions, serve func(*net.TCPConn)) (net.Conn, *Link) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		if c, err := listener.Accept(); err == nil {
			defer c.Close()
			serve(c.(*net.TCPConn))
		}
	}()
	link := NewLink(o)
	t.Cleanup(link.Close)
	front, err := link.To(listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	c, err := net.Dial("tcp", front)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, link
}

func TestLinkLimitsRateAndDelays(t *testing.T) {
	t.Parallel()
	const size = 250_000
	c, link := linkTo(t, LinkOptions{Rate: 10 * Mbit, RoundTrip: 200 * time.Millisecond}, func(c *net.TCPConn) {
		c.Read(make([]byte, 1))
		c.Write(make([]byte, size))
	})
	began := time.Now()
	c.Write([]byte{1})
	if n, err := io.Copy(io.Discard, c); n != size || err != nil {
		t.Fatalf("received %d bytes, %v", n, err)
	}
	if took := time.Since(began); took < 400*time.Millisecond || link.Received() != size || link.Connections() != 1 {
		t.Errorf("took %v for %d bytes on %d connections", took, link.Received(), link.Connections())
	}
}

func TestLinkBlocksItsSender(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux shortens the link's socket buffers")
	}
	t.Parallel()
	written := make(chan int64, 1)
	began := time.Now()
	_, link := linkTo(t, LinkOptions{Rate: Mbit}, func(c *net.TCPConn) {
		c.SetWriteBuffer(8 << 10)
		c.SetWriteDeadline(time.Now().Add(300 * time.Millisecond))
		n, _ := c.Write(make([]byte, 8<<20))
		written <- int64(n)
	})
	n := <-written
	if queued := link.Needs(n) - time.Since(began); queued > 600*time.Millisecond {
		t.Errorf("the link took %d bytes, which is %v ahead of its rate", n, queued)
	}
}
