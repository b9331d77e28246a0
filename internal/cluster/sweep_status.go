package cluster

import (
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

// A sweep is overdue after sweepLimit plus a second per MiB. One that lacks disk space or fails is overdue after
// sweepLimitBlocked already, because waiting will not help.
const (
	sweepLimit        = 15 * time.Minute
	sweepLimitBlocked = 80 * time.Second
)

// SweepCause says why a sweep is overdue. It is the value of a metric's label.
type SweepCause string

// The causes of an overdue sweep.
const (
	SweepDiskFull SweepCause = "disk_full"
	SweepFollower SweepCause = "follower"
	SweepReader   SweepCause = "reader"
	SweepReplica  SweepCause = "replica"
	SweepFailed   SweepCause = "error"
	SweepSlow     SweepCause = "slow"
)

// SweepCauses lists all causes.
var SweepCauses = []SweepCause{SweepDiskFull, SweepFollower, SweepReader, SweepReplica, SweepFailed, SweepSlow}

var sweepAdvice = map[SweepCause]string{
	SweepDiskFull: "the disk is too full to rewrite the files; free or add space",
	SweepFollower: "another server still needs the log to catch up",
	SweepReader:   "a watcher, listing, backup or snapshot transfer still reads an earlier state",
	SweepReplica:  "a local replica is out of service or catching up",
	SweepSlow:     "the server is too busy",
}

func sweepCauseOf(err error) SweepCause {
	switch {
	case err == nil:
		return SweepSlow
	case errors.Is(err, storage.ErrSweepSpace), errors.Is(err, wal.ErrNoRoom), vfs.IsNoSpaceError(err):
		return SweepDiskFull
	case errors.Is(err, replica.ErrLogNeeded):
		return SweepFollower
	case errors.Is(err, storage.ErrSweepPinned):
		return SweepReader
	case errors.Is(err, errSweepReplica), errors.Is(err, replica.ErrNotDurable):
		return SweepReplica
	}
	return SweepFailed
}

// SweepStatus describes the purged and deleted data that may still be in this server's files.
type SweepStatus struct {
	Pending time.Duration // since the oldest purge that is not swept; 0 if there is none
	Overdue SweepCause    // empty unless a sweep is overdue
	Warning string        // set with Overdue
}

// SweepStatus returns the state of this server's sweeps. Any goroutine may call it.
func (c *Cluster) SweepStatus() (st SweepStatus) {
	type state struct {
		group   wal.GroupID
		age     time.Duration
		blocked error
	}
	var jobs []state
	c.sweeper.queue.mu.Lock()
	for _, j := range c.sweeper.queue.all() {
		jobs = append(jobs, state{j.group, max(1, time.Since(j.since)), j.blocked})
	}
	c.sweeper.queue.mu.Unlock()

	limit := sweepLimit
	for _, j := range jobs {
		if g := c.group(j.group); g != nil && g.stream != nil {
			if m := g.stream.Machine(); m != nil {
				limit += time.Duration(m.StoredBytes()>>20) * time.Second
			}
		}
	}
	var oldest time.Duration
	for _, j := range jobs {
		st.Pending = max(st.Pending, j.age)
		cause, allowed := sweepCauseOf(j.blocked), limit
		if cause == SweepSlow && (c.upkeep.room.Full() || c.Log.NoSpace()) { // It may be waiting inside a write.
			cause = SweepDiskFull
		}
		if cause == SweepDiskFull || cause == SweepFailed {
			allowed = sweepLimitBlocked
		}
		if j.age <= max(oldest, c.sweeper.scaled(allowed)) {
			continue
		}
		why := sweepAdvice[cause]
		if cause == SweepFailed {
			why = j.blocked.Error()
		}
		oldest, st.Overdue = j.age, cause
		st.Warning = fmt.Sprintf("the sweep of purged values is overdue, and they may still be on disk after %s: %s", j.age.Round(time.Second), why)
	}
	return st
}
