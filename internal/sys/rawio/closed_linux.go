package rawio

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Closed reports whether either side has closed a socket, even if input is still unread. It returns false if that is
// unknown. It does not block, and may be called during a read.
func Closed(nc net.Conn) (closed bool) {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		closed = n > 0
	})
	return closed || err != nil
}
