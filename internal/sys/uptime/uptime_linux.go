package uptime

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// CountsSuspend reports whether Now keeps running while the host is suspended.
const CountsSuspend = true

// Now returns the time since the host booted.
func Now() time.Duration {
	var ts unix.Timespec
	// The call cannot block, so it bypasses the scheduler.
	if _, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0); errno != 0 {
		panic("uptime: read CLOCK_BOOTTIME: " + errno.Error()) // Every kernel that Go supports has it.
	}
	return time.Duration(ts.Nano())
}
