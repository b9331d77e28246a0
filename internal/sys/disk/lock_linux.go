package disk

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// lockShared conflicts with the lock of a running server, even in this process. It needs no write access, and leaves the
// file unchanged.
func lockShared(name string) (io.Closer, error) {
	fd, err := unix.Open(name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: name, Err: err}
	}
	if err := unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}); err != nil {
		return nil, err // fd stays open, because closing it would release a lock that this process holds on the file.
	}
	return os.NewFile(uintptr(fd), name), nil
}
