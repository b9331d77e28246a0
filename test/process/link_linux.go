package process

import (
	"errors"
	"syscall"
)

// shortBuffers returns the socket options of a Link. Loopback's large segments and buffers would hide seconds of a slow
// link's backlog from its sender.
func shortBuffers(rate int) func(_, _ string, raw syscall.RawConn) error {
	return func(_, _ string, raw syscall.RawConn) error {
		buffer := max(rate/40, 8<<10)
		var set error
		err := raw.Control(func(fd uintptr) {
			set = errors.Join(
				syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, buffer),
				syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, min(max(buffer/32, 1400), 32000)))
		})
		return errors.Join(err, set)
	}
}
