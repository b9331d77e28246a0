//go:build unix

package logpipe

import (
	"os"

	"golang.org/x/sys/unix"
)

// Duplicate returns a file that writes where f does, but returns an error if nothing reads it. Children do not inherit it.
// It returns f if the process has no descriptor left.
func Duplicate(f *os.File) *os.File {
	const firstFree = 3
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, firstFree)
	if err != nil {
		return f
	}
	return os.NewFile(uintptr(fd), f.Name())
}

func writable(f *os.File) bool {
	fds := []unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLOUT}}
	_, err := unix.Poll(fds, 0)
	// macOS cannot poll a terminal or a device.
	return err != nil || fds[0].Revents == unix.POLLOUT || fds[0].Revents&unix.POLLNVAL != 0
}
