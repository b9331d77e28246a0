package main

import (
	"cmp"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/test/load"
)

var slowDisk = benchmark{
	systems: "cleat,nats-always",
	columns: []string{"one client, p50, ms", "puts per second", "p50, ms", "p99, ms"},
	measure: measureSlowDisk,
}

// withSlowSync runs a command under strace, which delays the return of every fsync and fdatasync. A seccomp filter lets
// all other system calls run at full speed, and -D keeps the server the direct child, so that it can be killed.
func withSlowSync(command []string) []string {
	const calls = "fsync,fdatasync"
	return append([]string{
		// With one processor, cleat would use asynchronous I/O, which strace cannot delay.
		"env", "GOMAXPROCS=" + strconv.Itoa(max(2, runtime.GOMAXPROCS(0))),
		"strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null", "-e", "signal=none", "-e", "trace=" + calls,
		"-e", fmt.Sprintf("inject=%s:delay_exit=%d", calls, syncTime.Microseconds()),
	}, command...)
}

func measureSlowDisk(s system) (row []string, err error) {
	if _, err := exec.LookPath("strace"); err != nil {
		return nil, fmt.Errorf("this benchmark needs strace 5.3 or later: %w", err)
	}
	c, err := load.OpenCluster(withSlowSync(s.command), s.extra, 0)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	// The latency of a single client shows that the delay is in effect.
	traffic := load.Traffic{Bucket: c.Bucket.Bucket(), Keys: *keys, Clients: 1, Window: 1}
	single, err := traffic.Run(c.Servers, time.Second)
	if err != nil {
		return nil, err
	}
	traffic.Clients = *clients
	d := cmp.Or(*duration, 10*time.Second)
	many, err := traffic.Run(c.Servers, d)
	if err != nil {
		return nil, err
	}
	if single.Succeeded == 0 || many.Succeeded == 0 || many.Rejected > 0 {
		return nil, fmt.Errorf("%d puts succeeded and %d were rejected", single.Succeeded+many.Succeeded, many.Rejected)
	}
	slices.Sort(single.Latencies)
	slices.Sort(many.Latencies)
	return []string{
		milliseconds(load.Percentile(single.Latencies, 500)), strconv.Itoa(perSecond(many.Succeeded, d)),
		milliseconds(load.Percentile(many.Latencies, 500)), milliseconds(load.Percentile(many.Latencies, 990)),
	}, nil
}
