package dial

import (
	"net"
	"syscall"
)

// Unacknowledged returns the bytes in the kernel's send queue, or 0 if they cannot be known. It looks through wrappers
// that have a NetConn method, as tls.Conn does.
func Unacknowledged(conn net.Conn) int64 { return queued(conn, sendQueue) }

// queued returns the length of one of the kernel's queues for a connection, or 0 if it cannot be known.
func queued(conn net.Conn, length func(fd uintptr) int64) (bytes int64) {
	switch c := conn.(type) {
	case syscall.Conn:
		if raw, err := c.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { bytes = length(fd) }) // It fails only on a closed socket.
		}
	case interface{ NetConn() net.Conn }:
		return queued(c.NetConn(), length)
	}
	return bytes
}
