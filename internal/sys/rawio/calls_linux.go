//go:build amd64 || arm64

package rawio

import "syscall"

// Without flags and an address, these are read and write for sockets, but skip the kernel's checks for files.
const (
	readCall  = syscall.SYS_RECVFROM
	writeCall = syscall.SYS_SENDTO
)
