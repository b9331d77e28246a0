package sweep

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

// A sweep is overdue after api.SweepDeadline, not counting its wait for the budget. One that lacks disk space or fails is
// overdue after limitBlocked already, because waiting will not help.
const limitBlocked = 80 * time.Second

// ErrReplica is the reason for which a sweep waits for its own replica.
var ErrReplica = errors.New("the local replica is out of service or catching up")

// Cause says what delays a sweep. It is the value of a metric's label.
type Cause string

// The causes of an overdue sweep.
const (
	DiskFull Cause = "disk_full"
	Follower Cause = "follower"
	Reader   Cause = "reader"
	Replica  Cause = "replica"
	Failed   Cause = "error"
	Slow     Cause = "slow"
)

// Causes lists all causes.
var Causes = []Cause{DiskFull, Follower, Reader, Replica, Failed, Slow}

var explanations = map[Cause]string{
	DiskFull: "the disk is too full to rewrite the files; free or add space",
	Follower: "another server still needs the log to catch up",
	Reader:   "a watcher, listing, backup or snapshot transfer still reads an earlier state",
	Replica:  "a local replica is catching up, or out of service",
	Failed:   "it has failed; see the server's log",
	Slow:     "the server is too busy",
}

// Explanation describes the cause for users. It is empty for no cause.
func (c Cause) Explanation() string { return explanations[c] }

func causeOf(err error) Cause {
	_, pinned := errors.AsType[*storage.PinnedError](err)
	switch {
	case err == nil:
		return Slow
	case errors.Is(err, storage.ErrSweepSpace), errors.Is(err, wal.ErrNoRoom), vfs.IsNoSpaceError(err):
		return DiskFull
	case errors.Is(err, replica.ErrLogNeeded):
		return Follower
	case pinned:
		return Reader
	case errors.Is(err, ErrReplica), errors.Is(err, replica.ErrNotDurable):
		return Replica
	}
	return Failed
}

// Status describes the purged and deleted data that may still be in a server's files.
type Status struct {
	Pending time.Duration // since the oldest purge that is not swept; 0 if there is none
	Overdue Cause         // empty unless a sweep is overdue
	Warning string        // set with Overdue

	// Readers are those for which sweeps wait that were due more than limitBlocked ago. They need not be overdue yet.
	Readers []storage.PinnedError
}

// status returns the state of the sweeps. With diskFull, a job without a known cause may be waiting inside a write.
func (s *schedule) status(now time.Time, diskFull bool) (st Status) {
	jobs, bytes := s.jobs(), int64(0)
	for _, j := range jobs {
		if !j.due.IsZero() {
			bytes += max(0, j.size)
		}
	}
	var oldest time.Duration
	for _, j := range jobs {
		age := max(1, now.Sub(j.since))
		st.Pending = max(st.Pending, age)
		if j.due.IsZero() || !s.elapsed(j.due, now, limitBlocked) {
			continue
		}
		if pinned, ok := errors.AsType[*storage.PinnedError](j.blocked); ok && !slices.Contains(st.Readers, *pinned) {
			st.Readers = append(st.Readers, *pinned)
		}
		cause := causeOf(j.blocked)
		if cause == Slow && diskFull {
			cause = DiskFull
		}
		overdue := cause == DiskFull || cause == Failed || s.elapsed(j.due, now, api.SweepDeadline(bytes))
		if !overdue || age <= oldest {
			continue
		}
		why := cause.Explanation()
		if cause == Failed {
			why = j.blocked.Error()
		}
		oldest, st.Overdue = age, cause
		st.Warning = fmt.Sprintf("the sweep of purged values is overdue, and they may still be on disk after %s: %s", age.Round(time.Second), why)
	}
	return st
}

// Progress describes the sweep for which a client waits.
type Progress struct {
	Done          bool
	Written, Size int64 // Size is an upper estimate
	Delayed       Cause // empty if nothing delays it
}

// progressOf describes a result of schedule.demand.
func progressOf(j *job) Progress {
	if j == nil {
		return Progress{Done: true}
	}
	p := Progress{Written: j.written, Size: max(j.size, j.written)}
	if j.blocked != nil {
		p.Delayed = causeOf(j.blocked)
	}
	return p
}
