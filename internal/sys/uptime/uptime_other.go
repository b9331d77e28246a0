//go:build !linux && !darwin

package uptime

import (
	"runtime"
	"time"
)

// CountsSuspend reports whether Now keeps running while the host is suspended. It does on Windows, where Go's monotonic
// clock is the system's interrupt time.
const CountsSuspend = runtime.GOOS == "windows"

var started = time.Now()

// Now returns the time since the process started.
func Now() time.Duration { return time.Since(started) }
