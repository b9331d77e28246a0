package sweep

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
)

const (
	retirePause = 200 * time.Millisecond // between two batches of a relocation
	rollEvery   = 30 * time.Second       // for jobs that had to wait; restTime while the budget is in debt

	// thriftyBytes is how much of all logs together a sweep copies if it lacks budget or space.
	thriftyBytes = 2 << 20
)

// logSweep is the state of the write-ahead log's part in the sweeps. The tasks share it.
type logSweep struct {
	log *wal.Log

	// Relocation starts this long after the new segment, when busy groups have truncated their older entries by themselves.
	grace time.Duration

	rolled   time.Time // when the log last started a segment for a sweep
	retiring uint64    // that segment, until the earlier ones are gone
	charged  bool      // not all of its jobs were demanded
	trimmed  bool      // the logs were cut to thriftyBytes since

	err     error // of the last attempt
	retryAt time.Time
}

func (l *logSweep) retired(below uint64) bool { return below != 0 && below != l.retiring }

// errFor returns the log's reason for delaying a task.
func (l *logSweep) errFor(t *task) error {
	if l.retired(t.below) {
		return nil
	}
	return l.err
}

// advanceLog starts a segment, or relocates one batch.
func (r *runner) advanceLog() {
	l := &r.log
	if time.Now().Before(l.retryAt) {
		r.progressed = r.progressed || l.err == nil
		return
	}
	switch {
	case l.retiring == 0:
		l.err = r.roll()
	case r.elapsed(l.rolled, l.grace):
		l.err = r.retire()
		l.retryAt = latest(l.retryAt, time.Now().Add(r.speed.of(retirePause)))
		r.progressed = r.progressed || l.err == nil
	}
	if l.err != nil {
		l.retryAt = latest(l.retryAt, time.Now().Add(r.speed.of(poll)))
	}
}

func (r *runner) inDebt() (in bool) {
	r.queue.with(func(s *schedule, _ time.Time) { in = s.inDebt() })
	return in
}

func (r *runner) chargeLog(bytes int64) {
	if r.log.charged {
		r.queue.with(func(s *schedule, _ time.Time) { s.charge(bytes) })
	}
}

// roll starts a log segment for the tasks whose logs are truncated.
func (r *runner) roll() error {
	l, every := &r.log, rollEvery
	if r.inDebt() {
		every = restTime
	}
	ready := slices.DeleteFunc(slices.Clone(r.tasks), func(t *task) bool { return !t.truncation.done || t.below != 0 })
	if !slices.ContainsFunc(ready, func(t *task) bool { return !t.waited || t.demanded || r.elapsed(l.rolled, every) }) {
		return nil
	}
	out, err := awaitLog(r, l.log.Roll)
	if err != nil {
		return err
	}
	l.retiring, l.rolled, l.trimmed = out.Below, time.Now(), false
	l.charged = slices.ContainsFunc(ready, func(t *task) bool { return !t.demanded })
	r.chargeLog(out.Unused)
	for _, t := range ready {
		t.below = out.Below
	}
	return nil
}

// retire takes one step toward deleting the segments from before the last roll.
func (r *runner) retire() error {
	l := &r.log
	if !l.trimmed && (r.inDebt() || errors.Is(l.err, wal.ErrNoRoom)) {
		r.trimLogs()
		l.trimmed = true
	}
	out, err := awaitLog(r, func(space int64, done func(wal.Retirement, error)) {
		l.log.Retire(l.retiring, space, r.elapsed(l.rolled, patience), done)
	})
	r.chargeLog(out.Copied)
	for _, g := range out.Large {
		err = cmp.Or(err, r.shorten(g))
	}
	if out.Done {
		l.retiring = 0
	}
	return err
}

// trimLogs truncates logs without a purge, so that little is left to copy. It drops only entries that are durable and that
// every member has, and leaves the other logs to be copied.
func (r *runner) trimLogs() {
	groups := slices.DeleteFunc(r.server.GroupsOnDisk(), func(g wal.GroupID) bool {
		st, _ := r.log.log.State(g)
		return st.First >= st.Last
	})
	for _, g := range groups {
		if rep, _ := r.server.Replica(g); rep != nil && r.ctx.Err() == nil {
			if index := min(r.allBut(g, rep, thriftyBytes/len(groups)), rep.Durable()); index >= r.firstIndex(g) {
				_ = rep.Forget(index, false)
			}
		}
	}
}

// shorten truncates the older part of a log that is too large to relocate without stalling other writes. It drops only
// entries that every member has.
func (r *runner) shorten(g wal.GroupID) error {
	rep, _ := r.server.Replica(g)
	if rep == nil {
		return fmt.Errorf("the log of group %d is too large to copy: %w", g, ErrReplica)
	}
	index := r.allBut(g, rep, int(r.log.log.LargeBytes()/2))
	if index < r.firstIndex(g) {
		index = rep.Applied() // Its last entry alone is too large.
	}
	if rep.Durable() < index {
		if err := rep.Checkpoint(); err != nil {
			return err
		}
	}
	if err := rep.Forget(index, false); err != nil {
		r.log.retryAt = time.Now().Add(r.speed.of(delay / 4)) // An attempt may cost a checkpoint.
		return fmt.Errorf("the log of group %d is too large to copy: %w", g, err)
	}
	return nil
}

// allBut returns the index after which a replica has applied at most keep bytes of its log, or one entry.
func (r *runner) allBut(g wal.GroupID, rep LocalReplica, keep int) uint64 {
	return max(1, r.log.log.Suffix(g, 0, rep.Applied(), keep, keep)) - 1
}

func (r *runner) firstIndex(g wal.GroupID) uint64 {
	st, _ := r.log.log.State(g)
	return st.First
}

// awaitLog passes the available space to a call of the log, and waits for its result.
func awaitLog[T any](r *runner, call func(space int64, done func(T, error))) (result T, err error) {
	if r.log.log.NoSpace() {
		return result, wal.ErrNoRoom // The call would wait for space.
	}
	results := make(chan T, 1)
	err = loop.Await(r.ctx, func(done func(error)) {
		call(r.space(), func(out T, err error) {
			results <- out
			done(err)
		})
	})
	select {
	case result = <-results:
	default:
	}
	return result, err
}
