package dial

import (
	"syscall"
	"unsafe"
)

// sendQueue avoids golang.org/x/sys/unix, which cleatkv must not add to applications.
func sendQueue(fd uintptr) int64 {
	var bytes int32
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&bytes))); errno != 0 {
		return 0
	}
	return int64(bytes)
}
