package rawio

import "syscall"

// delayAcks makes a TCP socket delay its acknowledgements until its delayed-ACK timer next expires. Errors are ignored,
// because the only consequence is more ACK packets.
func delayAcks(fd uintptr) {
	_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_QUICKACK, 0)
}
