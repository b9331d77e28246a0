package clusters

import (
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// A seed is reproducible only in its own process, on one CPU and without garbage collection, because both affect
// goroutine scheduling. A run needs half a gigabyte.

// repeatable is the environment of such a process.
var repeatable = []string{"GOMAXPROCS=1", "GOGC=off", "GOTRACEBACK=all"}

// apart reports whether this is such a process.
func apart() bool { return os.Getenv("GOGC") == "off" && os.Getenv("GOMAXPROCS") == "1" }

// simulateApart runs seeds in parallel, one per CPU, and returns their total simulated time.
func simulateApart(t *testing.T, next func() (seed uint64, ok bool)) (simulated time.Duration) {
	var mu sync.Mutex
	var all sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		all.Go(func() {
			for {
				mu.Lock()
				seed, ok := next()
				mu.Unlock()
				if !ok {
					return
				}
				report, err := runApart(t, seed)
				if err != nil {
					t.Errorf("seed %d: %v\n%s", seed, err, report)
				} else {
					t.Log(report)
				}
				if m := summary.FindStringSubmatch(report); m != nil {
					passed, _ := time.ParseDuration(m[1])
					mu.Lock()
					simulated += passed
					mu.Unlock()
				}
			}
		})
	}
	all.Wait()
	return simulated
}

var (
	summary = regexp.MustCompile(`(?m)^seed \d+: \d+ servers, (\w+),.*\n?`)                // the line that every run logs
	framing = regexp.MustCompile(`(?m)^(=== .*|--- .*|PASS|FAIL)\n|^ +run_test\.go:\d+: `) // what package testing adds
)

// runApart runs a seed in its own process, with this process's flags and some more, and returns its output.
func runApart(t *testing.T, seed uint64, flags ...string) (report string, err error) {
	run := exec.CommandContext(t.Context(), os.Args[0], os.Args[1:]...)
	run.Args = append(run.Args, "-test.run=^TestSeeds$", "-test.v", "-test.timeout=5m", "-seed="+strconv.FormatUint(seed, 10))
	run.Args = append(run.Args, flags...)
	if repeats {
		run.Env = repeatable
	}
	out, err := run.CombinedOutput()
	return strings.TrimSpace(framing.ReplaceAllString(string(out), "")), err
}
