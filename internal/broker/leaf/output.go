package leaf

import (
	"errors"
	"net"
	"os"
	"time"

	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// output is the writing side of a connection, which the broker drives through broker.Conn.
type output struct{ *conn }

// Offer implements broker.Conn. It declines to write directly, because the writer goroutine does all writes.
func (c output) Offer([]byte) (int, bool, error) { return 0, false, nil }

// Acknowledged implements broker.Conn.
func (c output) Acknowledged() uint64 { return rawio.Acknowledged(c.raw) }

// StartWriter implements broker.Conn. Adding the writer goroutine to the service's wait group is safe, because the
// connection's reader goroutine still keeps that group's counter above zero.
func (c output) StartWriter() {
	c.svc.running.Go(func() { c.client.Drain(c.write) })
}

// writeChunk is the number of bytes written under one write deadline. Larger messages are written in chunks, each with
// a new deadline, so that their size does not cause a timeout.
const writeChunk = 64 << 10

func (c *conn) write(p []byte) error {
	c.writing.Store(true)
	defer c.writing.Store(false)
	for len(p) > 0 {
		if err := c.sock.SetWriteDeadline(time.Now().Add(c.svc.options().WriteDeadline)); err != nil {
			return err
		}
		n, err := c.sock.Write(p[:min(len(p), writeChunk)])
		if err != nil {
			return err
		}
		if p = p[n:]; len(p) > 0 && c.svc.ctx.Err() != nil {
			return net.ErrClosed // Do not delay a shutdown for a slow link.
		}
	}
	return nil
}

// Abort implements broker.Conn.
func (c output) Abort(slow bool, err error) {
	reason := "Write Error"
	if slow || errors.Is(err, os.ErrDeadlineExceeded) {
		reason = "Slow Consumer"
	}
	c.setCloseReason(reason)
	c.raw.Close()
}

// lingerTime is how long a closing connection waits for the remote to close its end.
const lingerTime = 250 * time.Millisecond

// Flushed implements broker.Conn. Closing a socket with unread input could discard the final error line, so the
// connection is half-closed first.
func (c output) Flushed() {
	if half, ok := c.raw.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
	}
	_ = c.raw.SetReadDeadline(time.Now().Add(lingerTime))
}
