//go:build linux

package memory

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

// slowLinks dials connections that can be throttled together. Each then reads 64 KiB a second, and stops in the middle of
// what it sends.
type slowLinks struct {
	sendBytes int // what each sends while it is throttled
	throttled atomic.Bool
	released  chan struct{}

	active atomic.Int32 // the connections that have sent something while they were throttled
}

// Dial implements nats.CustomDialer.
func (l *slowLinks) Dial(network, address string) (net.Conn, error) {
	return l.DialContext(context.Background(), network, address)
}

func (l *slowLinks) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	// With loopback's segments of 64 KiB, the kernel would buffer megabytes.
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) {
			syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1400)
			syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 32<<10)
		})
	}}
	conn, err := dialer.DialContext(ctx, network, address)
	return &slowConn{Conn: conn, links: l}, err
}

func (l *slowLinks) release() {
	if l.throttled.Swap(false) {
		close(l.released)
	}
}

type slowConn struct {
	net.Conn
	links *slowLinks
	sent  int
}

func (c *slowConn) Read(p []byte) (int, error) {
	if !c.links.throttled.Load() {
		return c.Conn.Read(p)
	}
	n, err := c.Conn.Read(p[:min(len(p), 16<<10)])
	select {
	case <-time.After(time.Duration(n) * time.Second / (64 << 10)):
	case <-c.links.released:
	}
	return n, err
}

func (c *slowConn) Write(p []byte) (int, error) {
	if !c.links.throttled.Load() {
		return c.Conn.Write(p)
	}
	if c.sent == 0 {
		c.links.active.Add(1)
	}
	n, err := c.Conn.Write(p[:min(len(p), c.links.sendBytes-c.sent)])
	c.sent += n
	if err != nil || n == len(p) {
		return n, err
	}
	<-c.links.released
	rest, err := c.Conn.Write(p[n:])
	return n + rest, err
}
