//go:build !linux

package monitor

import (
	"runtime/metrics"
	"time"
)

// resources returns the CPU time used so far, and the memory that the Go runtime has from the operating system.
func resources() (used time.Duration, mem int64) {
	s := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	return CPUTime(), int64(s[0].Value.Uint64() - s[1].Value.Uint64())
}
