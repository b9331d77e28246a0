package main

import (
	"errors"
	"log/slog"
	"os"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// cgroupMemoryShare leaves room for the executable, socket buffers and the page cache, which count against a cgroup
// but not against the Go runtime's limit.
const cgroupMemoryShare = 0.85

// deriveMemoryLimit sets the Go runtime's memory limit from that of the cgroup, unless GOMEMLIMIT is set.
func deriveMemoryLimit(cgroup memlimit.Provider, log *slog.Logger) {
	if os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	switch limit, err := memlimit.ApplyRatio(cgroup, cgroupMemoryShare)(); {
	case err == nil:
		debug.SetMemoryLimit(int64(limit))
		log.Info("Derived the memory limit from the cgroup", "limit_bytes", limit)
	case !errors.Is(err, memlimit.ErrNoLimit) && !errors.Is(err, memlimit.ErrNoCgroup) && !errors.Is(err, memlimit.ErrCgroupsNotSupported):
		log.Info("Cannot read the memory limit of the cgroup; set GOMEMLIMIT if there is one", "error", err)
	}
}
