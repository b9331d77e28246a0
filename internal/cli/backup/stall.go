package backup

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/natskv/dial"
)

// stallChecks is how often within its limit a stallConn looks for progress.
const stallChecks = 10

// stallConn is a connection that times out when no data moves in either direction. A limit on a request's total duration
// would not work, because backup files can have any size. A write returns when the kernel has its bytes, which can be
// megabytes ahead of a slow receiver, so the draining of the kernel's queue counts too.
type stallConn struct {
	net.Conn
	limit time.Duration

	moved  atomic.Int64 // the bytes that were read or written
	queued atomic.Int64 // in the kernel, at the last check
}

func (c *stallConn) Read(b []byte) (n int, err error) {
	err = c.await(c.SetReadDeadline, func() (int, error) {
		n, err = c.Conn.Read(b)
		return n, err
	})
	return n, err
}

func (c *stallConn) Write(b []byte) (written int, err error) {
	err = c.await(c.SetWriteDeadline, func() (int, error) {
		n, err := c.Conn.Write(b[written:])
		written += n
		return n, err
	})
	return written, err
}

// await repeats a call that times out, until nothing has moved for the limit.
func (c *stallConn) await(setDeadline func(time.Time) error, call func() (int, error)) error {
	for seen, idle := c.moved.Load(), 0; ; {
		_ = setDeadline(time.Now().Add(c.limit / stallChecks)) // If the connection is closed, the call reports it.
		n, err := call()
		c.moved.Add(int64(n))
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		queued := dial.Unacknowledged(c.Conn)
		if c.queued.Swap(queued) != queued {
			c.moved.Add(1)
		}
		idle++
		if moved := c.moved.Load(); moved != seen {
			seen, idle = moved, 0
		}
		if idle == stallChecks {
			return err
		}
	}
}
