//go:build amd64 || arm64

package disk

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// cachedReadMax is the largest read that bypasses the Go scheduler. A longer copy should be preemptible.
const cachedReadMax = 16 << 10

// ReadCached reports whether it has filled p. If not, the caller must use ReadAt, which also reports any error. The
// file must not be closed concurrently.
//
// An ordinary system call wakes the runtime's monitor thread on a server that is
// mostly idle, which costs more than the read. RWF_NOWAIT makes the kernel fail the call instead of waiting for the disk,
// so the scheduler need not know about it.
func (f *readable) ReadCached(p []byte, offset int64) bool {
	if len(p) == 0 || len(p) > cachedReadMax || offset < 0 || f.uncached.Load() {
		return false
	}
	part := syscall.Iovec{Base: &p[0], Len: uint64(len(p))}
	n, _, e := syscall.RawSyscall6(unix.SYS_PREADV2, f.Fd(), uintptr(unsafe.Pointer(&part)), 1, uintptr(offset), 0, unix.RWF_NOWAIT)
	if e != 0 && e != syscall.EAGAIN && e != syscall.EINTR {
		f.uncached.Store(true)
	}
	return e == 0 && int(n) == len(p)
}
