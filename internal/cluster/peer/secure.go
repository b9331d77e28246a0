package peer

import (
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// sealBytesMax bounds the bytes that are encrypted in one step. Larger writes are left to the connection's goroutine, so
// that they do not hold up a shard.
const sealBytesMax = 64 << 10

var errBacklog = errors.New("peer: encrypted bytes are waiting for the socket")

// tryWriter is a connection that can be written without blocking. After a short write or an error, the caller must pass
// the remaining bytes to Write, even if there are none.
type tryWriter interface {
	TryWrite(p []byte) (int, error)
}

// secureConn is a TLS client that implements tryWriter, which saves waking the connection's goroutine for every Raft
// message. One goroutine at a time may write, and the first call must be Write.
type secureConn struct {
	*tls.Conn
	socket *backlogConn
}

func dialTLS(conn net.Conn, cfg *tls.Config) net.Conn {
	raw, ok := conn.(*rawio.Conn)
	if !ok {
		return tls.Client(conn, cfg)
	}
	socket := &backlogConn{Conn: raw}
	return &secureConn{tls.Client(socket, cfg), socket}
}

func (c *secureConn) TryWrite(p []byte) (int, error) {
	if len(p) > sealBytesMax {
		return 0, nil
	}
	n, err := c.Conn.Write(p)
	if err == nil && len(c.socket.advance(0)) > 0 {
		err = errBacklog
	}
	return n, err
}

func (c *secureConn) Write(p []byte) (n int, err error) {
	if !c.socket.established {
		if err := c.Handshake(); err != nil {
			return 0, err
		}
		c.socket.established = true
	}
	for part := range slices.Chunk(p, sealBytesMax) {
		if err := c.socket.drain(); err != nil {
			return n, err
		}
		if _, err := c.Conn.Write(part); err != nil {
			return n, err
		}
		n += len(part)
	}
	return n, c.socket.drain()
}

// backlogConn is the socket below TLS. TLS cannot resume a partial write, so after the handshake, Write never blocks and
// keeps what the socket does not take.
type backlogConn struct {
	*rawio.Conn
	established bool

	mu      sync.Mutex // TLS also writes from Read: alerts and key updates
	backlog []byte
}

func (c *backlogConn) Write(p []byte) (n int, err error) {
	if !c.established {
		return c.Conn.Write(p)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.backlog) == 0 {
		if n, err = c.TryWrite(p); err != nil {
			return n, err
		}
	}
	c.backlog = append(c.backlog, p[n:]...)
	return len(p), nil
}

// advance drops n written bytes from the backlog, and returns the rest.
func (c *backlogConn) advance(n int) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.backlog = slices.Delete(c.backlog, 0, n)
	return c.backlog
}

// drain blocks until the backlog is written.
func (c *backlogConn) drain() error {
	for rest := c.advance(0); len(rest) > 0; rest = c.advance(len(rest)) {
		if _, err := c.Conn.Write(rest); err != nil {
			return err
		}
	}
	return nil
}
