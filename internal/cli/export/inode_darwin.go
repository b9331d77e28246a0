package export

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const setLock, getLock = unix.F_SETLK, unix.F_GETLK

func exchangeAtomically(a, b string) error { return unix.RenamexNp(a, b, unix.RENAME_SWAP) }

// awaitReaders gives those who opened a file just before it was parked a moment to read it.
func awaitReaders(*os.File) { time.Sleep(pollEvery) }
