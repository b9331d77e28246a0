package rawio

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// delayAcks makes a TCP socket delay its acknowledgements until its delayed-ACK timer next expires. Errors are ignored,
// because the only consequence is more ACK packets.
func delayAcks(fd uintptr) {
	_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_QUICKACK, 0)
}

// acknowledged returns the socket's count of acknowledged bytes, or 0 if it is not a TCP socket.
func acknowledged(fd uintptr) uint64 {
	info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return 0
	}
	return info.Bytes_acked
}

// unsent returns the bytes in the socket's queue that have not been sent, or 0 if it is not a TCP socket.
func unsent(fd uintptr) int {
	n, _ := unix.IoctlGetUint32(int(fd), unix.SIOCOUTQNSD)
	return int(n)
}

// sendRoom leaves a quarter of the send buffer for the kernel's overhead.
func sendRoom(fd uintptr) int {
	size, _ := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF)
	queued, _ := unix.IoctlGetUint32(int(fd), unix.SIOCOUTQ)
	return max(size/4*3-int(queued), 0)
}
