package main

import (
	"fmt"
	"os"
	"strconv"
)

// monitorSlack is the timer slack of the Go runtime's monitor thread (sysmon). That thread reclaims the processors of
// threads that are in system calls, and polls every 20 us as long as it finds any. Beside a log that fsyncs thousands
// of times per second it never sleeps longer, and used an eighth of all CPU time. Runnable goroutines do not depend on
// it, because other threads take them over; see docs/dev/adr/0011-rounds-and-monitor-thread.md.
const monitorSlack = 1_000_000 // ns

// relaxMonitor sets the timer slack of the runtime's monitor thread. That needs CAP_SYS_NICE; without
// it all works, at a higher price, so that a failure is no error.
func relaxMonitor() {
	if file := monitorSlackFile(); file != "" {
		_ = os.WriteFile(file, []byte(strconv.Itoa(monitorSlack)), 0)
	}
}

// monitorSlackFile names the file that holds the monitor thread's timer slack. It is the first thread that
// the runtime starts after the main one.
func monitorSlackFile() string {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return ""
	}
	first := 0
	for _, t := range tasks {
		if id, err := strconv.Atoi(t.Name()); err == nil && id > os.Getpid() && (first == 0 || id < first) {
			first = id
		}
	}
	if first == 0 {
		return ""
	}
	return fmt.Sprintf("/proc/%d/timerslack_ns", first)
}
