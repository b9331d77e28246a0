//go:build linux

package main

import (
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// delaySyncs adds a delay to each fsync of the processes that the calling thread starts from now on. The caller must have
// locked the thread, and must never unlock it.
//
// A seccomp filter hands those system calls to this program, and leaves all others alone. strace would slow down a
// server's threads and signals too, even with --seccomp-bpf.
func delaySyncs(delay time.Duration) error {
	const isCall, verdict = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, unix.BPF_RET | unix.BPF_K
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
		{Code: isCall, K: unix.SYS_FSYNC, Jt: 3},
		{Code: isCall, K: unix.SYS_FDATASYNC, Jt: 2},
		{Code: isCall, K: unix.SYS_IO_SUBMIT, Jt: 1}, // cleat's fsync on a single CPU
		{Code: verdict, K: unix.SECCOMP_RET_ALLOW},
		{Code: verdict, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("prepare a seccomp filter: %w", err)
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install a seccomp filter, which needs Linux 5.8: %w", errno)
	}
	go resumeSyncs(fd, delay)
	return nil
}

// notification and response are struct seccomp_notif and struct seccomp_notif_resp of linux/seccomp.h.
type (
	notification struct {
		id uint64
		_  [72]byte
	}
	response struct {
		id    uint64
		_     [12]byte
		flags uint32
	}
)

// resumeSyncs lets each intercepted call continue after the delay. It returns when no process has the filter any more.
func resumeSyncs(fd uintptr, delay time.Duration) {
	for {
		ready := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		_, err := unix.Poll(ready, -1)
		if err != nil {
			continue // A signal has interrupted it.
		}
		if ready[0].Revents&unix.POLLIN == 0 {
			time.Sleep(10 * delay) // A response may still be due.
			_ = unix.Close(int(fd))
			return
		}
		var n notification
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, fd, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&n)))
		if errno != 0 {
			continue // The caller was interrupted or killed.
		}
		time.AfterFunc(delay, func() {
			r := response{id: n.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			_, _, _ = unix.Syscall(unix.SYS_IOCTL, fd, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r))) // Likewise.
		})
	}
}
