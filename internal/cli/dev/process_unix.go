//go:build unix

package dev

import (
	"os"
	"syscall"
)

var pauseSignal, resumeSignal os.Signal = syscall.SIGSTOP, syscall.SIGCONT

// lockHolder returns the id of the process that has locked a file, or 0. Unlike a pid file, that cannot be stale. The
// holder itself must not call it, because closing the file would release its lock.
func lockHolder(path string) (int, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	lock := syscall.Flock_t{Type: syscall.F_RDLCK} // Only an exclusive lock conflicts with it.
	err = syscall.FcntlFlock(f.Fd(), syscall.F_GETLK, &lock)
	if err != nil || lock.Type == syscall.F_UNLCK {
		return 0, err
	}
	return max(int(lock.Pid), 0), nil
}
