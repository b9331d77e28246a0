package main

import (
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	kernelTimerSlack = 50 * time.Microsecond
	serverTimerSlack = 400 * time.Microsecond
)

// relaxTimers raises the timer slack of all threads, unless the operator has set one. The Go runtime's monitor thread
// sleeps 20 µs at a time during each fsync, and with more slack it wakes less often; see
// docs/dev/adr/0019-fewer-wake-ups.md.
func relaxTimers() {
	if runtime.GOMAXPROCS(0) == 1 { // Every blocking system call then stalls the server until that thread wakes.
		return
	}
	if timerSlack() == kernelTimerSlack {
		// This fails in a build with cgo, which then only uses more CPU.
		_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(serverTimerSlack), 0)
	}
}

// timerSlack returns the calling thread's timer slack, or 0 if it is unknown.
func timerSlack() time.Duration {
	ns, _ := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	return time.Duration(ns)
}
