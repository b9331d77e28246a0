package export

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const setLock, getLock = unix.F_OFD_SETLK, unix.F_OFD_GETLK

// readersWaitMax is how long an export waits for a program that keeps the file open.
const readersWaitMax = 500 * time.Millisecond

func exchangeAtomically(a, b string) error {
	return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
}

// awaitReaders lets those who opened a file just before it was parked finish reading. The kernel refuses a write lease
// while anyone else has the file open.
func awaitReaders(file *os.File) {
	for range readersWaitMax / pollEvery {
		time.Sleep(pollEvery)
		if _, err := unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != unix.EAGAIN {
			_, _ = unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_UNLCK) // Closing the file also ends it.
			return
		}
	}
}
