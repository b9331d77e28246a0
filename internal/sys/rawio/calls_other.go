//go:build (linux && !amd64 && !arm64) || darwin || freebsd

package rawio

import "syscall"

const (
	readCall  = syscall.SYS_READ
	writeCall = syscall.SYS_WRITE
)
