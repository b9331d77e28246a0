package dial

import (
	"syscall"
	"unsafe"
)

func sendQueue(fd uintptr) int64    { return ioctl(fd, syscall.TIOCOUTQ) }
func receiveQueue(fd uintptr) int64 { return ioctl(fd, syscall.TIOCINQ) }

// ioctl avoids golang.org/x/sys/unix, which cleatkv must not add to applications.
func ioctl(fd, request uintptr) int64 {
	var bytes int32
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, fd, request, uintptr(unsafe.Pointer(&bytes))); errno != 0 {
		return 0
	}
	return int64(bytes)
}
