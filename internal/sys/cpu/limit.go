// Package cpu reports how much CPU time the process may use.
package cpu

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"runtime"
	"slices"
	"strings"
)

// Limit returns the number of cores that the process may use. GOMAXPROCS alone would overstate a container's quota,
// which the runtime rounds up to at least two.
func Limit() float64 { return limit(os.DirFS("/"), float64(runtime.GOMAXPROCS(0))) }

// limit lowers cores to the quotas of the process's control group and its ancestors.
func limit(root fs.FS, cores float64) float64 {
	read := func(name ...string) string {
		text, _ := fs.ReadFile(root, path.Join(name...)) // A missing file sets no quota.
		return strings.TrimSpace(string(text))
	}
	for line := range strings.Lines(read("proc/self/cgroup")) {
		_, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		for dir, child := group, ""; dir != child; dir, child = path.Dir(dir), dir {
			var text string
			if controllers == "" {
				text = read("sys/fs/cgroup", dir, "cpu.max")
			} else if slices.Contains(strings.Split(controllers, ","), "cpu") { // cgroup v1
				text = read("sys/fs/cgroup/cpu", dir, "cpu.cfs_quota_us") + " " + read("sys/fs/cgroup/cpu", dir, "cpu.cfs_period_us")
			}
			var quota, period float64
			if _, err := fmt.Sscan(text, &quota, &period); err == nil && quota > 0 {
				cores = min(cores, quota/period)
			}
		}
	}
	return cores
}
