//go:build unix

package descriptors

import (
	"net"
	"syscall"
)

func limit() uint64 {
	var r syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r) != nil {
		return 0
	}
	return uint64(r.Cur) //nolint:unconvert // It is signed on FreeBSD.
}

// number is the descriptor of a connection.
func number(c net.Conn) (fd uint64, ok bool) {
	s, ok := c.(syscall.Conn)
	if !ok {
		return 0, false
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return 0, false
	}
	err = raw.Control(func(n uintptr) { fd = uint64(n) })
	return fd, err == nil
}
