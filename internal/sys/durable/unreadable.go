package durable

import (
	"errors"
	"io/fs"
	"syscall"
)

// Unreadable reports whether an error means that the disk cannot return its data or that the file system is corrupt.
// Other errors, such as a missing permission, do not imply data loss.
func Unreadable(err error) bool {
	const needsCleaning = syscall.Errno(117) // EUCLEAN of Linux, which other systems do not know.
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) || errors.Is(err, needsCleaning)
}

// FailedRead reports whether err comes from a read call and indicates lost data (see Unreadable). The same error from
// another file operation does not prove that data is lost.
func FailedRead(err error) bool {
	path, ok := errors.AsType[*fs.PathError](err)
	return ok && path.Op == "read" && Unreadable(path.Err)
}
