package dial

import (
	"net"
	"syscall"
)

// Unacknowledged returns the bytes in the kernel's send queue, or 0 if they cannot be known. It looks through wrappers
// that have a NetConn method, as tls.Conn does.
func Unacknowledged(conn net.Conn) (bytes int64) {
	switch c := conn.(type) {
	case syscall.Conn:
		if raw, err := c.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { bytes = sendQueue(fd) }) // It fails only on a closed socket.
		}
	case interface{ NetConn() net.Conn }:
		return Unacknowledged(c.NetConn())
	}
	return bytes
}
