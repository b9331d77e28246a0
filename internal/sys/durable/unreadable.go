package durable

import (
	"errors"
	"io/fs"
	"syscall"
)

// Unreadable reports whether an error says that a disk does not give back what is on it, or a file system that its own
// records are damaged. All else, such as a missing permission, says nothing about what is there.
func Unreadable(err error) bool {
	const needsCleaning = syscall.Errno(117) // EUCLEAN of Linux, which other systems do not know.
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) || errors.Is(err, needsCleaning)
}

// FailedRead is Unreadable for errors of anything that is done with files: only of what was read it can be said that it
// is lost.
func FailedRead(err error) bool {
	path, ok := errors.AsType[*fs.PathError](err)
	return ok && path.Op == "read" && Unreadable(path.Err)
}
