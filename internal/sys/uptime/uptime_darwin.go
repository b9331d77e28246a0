package uptime

import (
	"time"

	"golang.org/x/sys/unix"
)

// CountsSuspend reports whether Now keeps running while the host is suspended.
const CountsSuspend = true

// Now returns the time since the host booted. On macOS, CLOCK_MONOTONIC_RAW is mach_continuous_time.
func Now() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &ts); err != nil {
		panic("uptime: read CLOCK_MONOTONIC_RAW: " + err.Error()) // Every release that Go supports has it.
	}
	return time.Duration(ts.Nano())
}
