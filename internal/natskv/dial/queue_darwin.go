package dial

import "syscall"

func sendQueue(fd uintptr) int64    { return socketOption(fd, syscall.SO_NWRITE) }
func receiveQueue(fd uintptr) int64 { return socketOption(fd, syscall.SO_NREAD) }

func socketOption(fd uintptr, option int) int64 {
	bytes, err := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, option)
	if err != nil {
		return 0
	}
	return int64(bytes)
}
