//go:build linux && (amd64 || arm64)

package rawio

import (
	"io"
	"syscall"
	"unsafe"
)

// tcpInq is TCP_INQ of linux/tcp.h: the option, and the type of the control message that comes with what is read.
const tcpInq = 36

// Receiver reads a TCP socket and learns at the same time whether more is there, or the end of the stream. Who knows that need not read once more
// to find out that nothing is.
type Receiver struct {
	header  syscall.Msghdr
	part    syscall.Iovec
	control struct {
		syscall.Cmsghdr
		left int32
		_    int32
	}
	told bool // the system tells what is left
}

// Prepare comes before the first Receive.
func (r *Receiver) Prepare(fd uintptr) {
	r.told = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpInq, 1) == nil
}

// Receive tries once. Zero and no error mean that nothing is there now. more is false only if nothing was left; that the other side has reset the connection
// shows with the next call, or when something is written.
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
