//go:build linux && (amd64 || arm64)

package rawio

import (
	"io"
	"syscall"
	"unsafe"
)

// tcpInq is TCP_INQ from linux/tcp.h. It names both the socket option and the control message that accompanies each
// read.
const tcpInq = 36

// Receiver reads a TCP socket and learns in the same system call whether more data or the end of the stream is pending.
// That saves the extra read that would find the socket empty.
type Receiver struct {
	header  syscall.Msghdr
	part    syscall.Iovec
	control struct {
		syscall.Cmsghdr
		left int32
		_    int32
	}
	told bool // the kernel reports the pending bytes
}

// Prepare must be called before the first Receive.
func (r *Receiver) Prepare(fd uintptr) {
	r.told = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpInq, 1) == nil
}

// Receive reads once without blocking. It returns 0 and no error if no data is available. The more result is false only
// if the socket is now empty. A connection reset is reported by the next read or write.
func (r *Receiver) Receive(fd uintptr, p []byte) (n int, more bool, err error) {
	r.part.Base = unsafe.SliceData(p)
	r.part.SetLen(len(p))
	r.header.Iov, r.header.Iovlen = &r.part, 1
	r.header.Control = (*byte)(unsafe.Pointer(&r.control))
	for {
		r.header.SetControllen(int(unsafe.Sizeof(r.control)))
		got, _, e := syscall.RawSyscall(syscall.SYS_RECVMSG, fd, uintptr(unsafe.Pointer(&r.header)), 0)
		switch {
		case e == syscall.EINTR:
			continue
		case e == syscall.EAGAIN:
			return 0, false, nil
		case e != 0:
			return 0, false, e
		case got == 0:
			return 0, false, io.EOF
		}
		r.part.Base = nil
		known := r.told && r.header.Controllen > 0 && r.control.Level == syscall.IPPROTO_TCP && r.control.Type == tcpInq
		return int(got), !known || r.control.left != 0, nil
	}
}
