package monitor

import (
	"os"
	"strconv"
	"strings"
	"time"
)

// resources returns the processor time used so far and the resident memory in bytes.
func resources() (used time.Duration, mem int64) {
	used = CPUTime()
	statm, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		return used, 0
	}
	if f := strings.Fields(string(statm)); len(f) > 1 {
		pages, _ := strconv.ParseInt(f[1], 10, 64)
		mem = pages * int64(os.Getpagesize())
	}
	return used, mem
}
