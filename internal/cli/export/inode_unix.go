//go:build linux || darwin

package export

import (
	"fmt"
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// lockedByte is the range that exports lock. It tells their locks from those of other programs.
const lockedByte = math.MaxInt32 - 1

// tryLock locks a file until closeLocked. It returns false only if another export holds the lock. Other programs'
// locks are ignored, because a script may hold one while it runs the export.
func tryLock(file *os.File) bool {
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: lockedByte, Len: 1}
	if err := unix.FcntlFlock(file.Fd(), setLock, &lock); err != unix.EAGAIN && err != unix.EACCES {
		return true // Some file systems have no locks.
	}
	err := unix.FcntlFlock(file.Fd(), getLock, &lock)
	return err != nil || lock.Type != unix.F_UNLCK && lock.Start != lockedByte
}

// closeLocked unlocks a file and closes it. Closing is not enough on Linux: a child that is being started shares the
// descriptor, and so the lock, until its exec.
func closeLocked(file *os.File) {
	_ = unix.FcntlFlock(file.Fd(), setLock, &unix.Flock_t{Type: unix.F_UNLCK, Start: lockedByte, Len: 1}) // There may be no lock.
	file.Close()
}

// parkedName returns where the inode of path is while a stand-in replaces it. The name derives from the stand-in, so
// the next export finds it after a crash.
func parkedName(path string, standIn *os.File) (string, error) {
	var st unix.Stat_t
	err := unix.Fstat(int(standIn.Fd()), &st)
	return filepath.Join(filepath.Dir(path), fmt.Sprintf(".%s.parked-%d", filepath.Base(path), st.Ino)), err
}

// openParked returns the inode that a file stands in for, or nil. The two must have the same owner and access rights,
// because other users may be able to create files in the directory.
func openParked(file *os.File) *os.File {
	name, err := parkedName(file.Name(), file)
	if err != nil {
		return nil
	}
	inode, err := os.OpenFile(name, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil
	}
	var a, b unix.Stat_t
	if unix.Fstat(int(file.Fd()), &a) != nil || unix.Fstat(int(inode.Fd()), &b) != nil ||
		a.Uid != b.Uid || a.Gid != b.Gid || a.Mode != b.Mode {
		inode.Close()
		return nil
	}
	return inode
}

// exchange swaps the names of two files. path always exists meanwhile.
func exchange(parked, path string) error {
	if err := exchangeAtomically(parked, path); err != unix.EINVAL && err != unix.ENOSYS && err != unix.ENOTSUP {
		return err
	}
	return exchangeByLink(parked, path)
}

// exchangeByLink serves file systems without an atomic exchange, such as NFS.
func exchangeByLink(parked, path string) error {
	link := parked + "-link"
	if err := os.Link(path, link); err != nil {
		return err
	}
	if err := os.Rename(parked, path); err != nil {
		_ = os.Remove(link) // At worst, a hidden link stays.
		return err
	}
	return os.Rename(link, parked)
}
