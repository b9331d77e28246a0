//go:build linux

package stream

import (
	"cmp"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// BenchmarkLargeRemoval reports the CPU time of the longest log entry and of all entries, for removals of 48,000 keys. It
// counts only the applying thread. Use -benchtime 1x.
func BenchmarkLargeRemoval(b *testing.B) {
	const keys = 48_000
	for _, engine := range []string{"file", "rocksdb"} {
		for _, window := range []string{"1h", ""} {
			for _, op := range largeRemovals {
				b.Run(engine+"/"+cmp.Or(window, "none")+"/"+op.name, func(b *testing.B) {
					w := op.prepare(b, engine, window, keys)
					runtime.LockOSThread()
					defer runtime.UnlockOSThread()
					w.meter = func() int64 {
						var now unix.Timespec
						must(b, unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &now))
						return now.Nano()
					}
					op.run(w, keys)
					w.settle()
					b.ReportMetric(float64(w.longest)/1e6, "longest-ms")
					b.ReportMetric(float64(w.total)/1e6, "total-ms")
					slices.Sort(w.costs)
					b.ReportMetric(float64(w.costs[len(w.costs)*99/100])/1e6, "p99-ms")
					b.ReportMetric(0, "ns/op")
				})
			}
		}
	}
}
