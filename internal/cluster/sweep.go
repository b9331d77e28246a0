package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
)

// A sweep removes the bytes of purged values from this server's files (ADR 116). Overwritten revisions have no known
// location, so it removes all garbage of a replica that had a purge:
//
//  1. The replica truncates its log through the purge.
//  2. The write-ahead log starts a new segment.
//  3. The engine rewrites the files that have garbage.
//  4. The write-ahead log relocates the groups that need an older segment, which deletes those segments.
//
// Each step hastens what maintenance does anyway, under the same conditions for what may be deleted.
const (
	sweepDelay = 20 * time.Second // after the first purge, so that later ones share the sweep
	sweepPoll  = time.Second

	// A server rests for sweepRest after each sweep, but may run sweepBurst without a rest.
	sweepRest  = 4 * time.Minute
	sweepBurst = 3

	// sweepPatience is how long a log is kept for a slow or absent member. With sweepRest, it must stay below sweepLimit.
	sweepPatience = 10 * time.Minute

	sweepRate      = 8 << 20          // bytes per second that the engines process
	sweepSpread    = 10 * time.Second // over which a step visits many small replicas
	sweepStepPause = 100 * time.Millisecond

	// Relocation starts retireGrace after the new segment, when busy groups have truncated their older entries by
	// themselves. It copies one batch per retirePause.
	retireGrace = checkpointAge + 2*time.Second
	retirePause = 200 * time.Millisecond
	rollEvery   = 30 * time.Second // for jobs that had to wait
)

var errSweepReplica = errors.New("the local replica is out of service or catching up")

// sweeper runs the sweeps of a server, one at a time, on its own goroutine.
type sweeper struct {
	c     *Cluster
	queue *sweepQueue

	restUntil time.Time // if all rests were taken
	rolled    time.Time // when the log last started a segment for a sweep
	retiring  uint64    // the result of that roll, until the earlier segments are gone
}

// scaled applies Options.SweepSpeedup.
func (w *sweeper) scaled(d time.Duration) time.Duration {
	return d / time.Duration(max(1, w.c.opts.SweepSpeedup))
}

func (w *sweeper) elapsed(since time.Time, d time.Duration) bool {
	return time.Since(since) >= w.scaled(d)
}

func (w *sweeper) sleep(d time.Duration) bool { return loop.Sleep(w.c.Ctx, w.scaled(d)) }

// space returns the disk space that a step may take: half of what a snapshot may, so that a disk that barely accepts writes
// can still be swept.
func (w *sweeper) space() int64 {
	_, room := w.c.upkeep.room.MeasureRoom()
	return max(0, room/2)
}

func (w *sweeper) run() {
	for w.sleep(sweepPoll) {
		w.queue.save()
		if w.queue.empty() {
			select {
			case <-w.queue.wake:
			case <-w.c.Ctx.Done():
			}
			continue
		}
		began := time.Now()
		rested := !began.Before(w.restUntil.Add(-w.scaled((sweepBurst - 1) * sweepRest)))
		started := rested && w.queue.activate(began.Add(-w.scaled(sweepDelay)))
		if started && w.restUntil.Before(began) {
			w.restUntil = began
		}
		w.advance(w.queue.jobs(), started)
		if started {
			w.restUntil = w.restUntil.Add(time.Since(began) + w.scaled(sweepRest))
		}
	}
}

// advance takes each job as far as it can go now.
func (w *sweeper) advance(jobs []*sweepJob, started bool) {
	pause := min(sweepStepPause, sweepSpread/time.Duration(max(1, len(jobs))))
	reasons := make(map[*sweepJob]error)
	attempt := func(j *sweepJob, done bool, step func(*sweepJob, time.Duration) error) bool {
		if done || w.c.Ctx.Err() != nil {
			return done
		}
		if time.Now().Before(j.retryAt) {
			reasons[j] = cmp.Or(reasons[j], j.blocked)
			return false
		}
		err := step(j, pause)
		if err != nil && sweepCauseOf(err) == SweepFailed {
			j.retryAt = time.Now().Add(w.scaled(sweepDelay))
		}
		reasons[j] = cmp.Or(err, reasons[j])
		return err == nil
	}
	for _, j := range jobs {
		j.truncated = attempt(j, j.truncated, w.truncate)
	}
	logErr := w.roll(jobs, started)
	for _, j := range jobs {
		j.rewritten = attempt(j, j.rewritten, w.rewrite)
	}
	logErr = cmp.Or(w.retire(), logErr)

	finished := 0
	for _, j := range jobs {
		if j.rewritten && j.below != 0 && j.below != w.retiring {
			w.queue.finish(j)
			finished++
		} else {
			w.queue.block(j, cmp.Or(reasons[j], logErr))
		}
	}
	if finished > 0 && finished == len(jobs) {
		w.c.opts.Logger.Info("Swept purged and deleted data from the disk")
	}
}

// replicaOf returns the stream of a job whose purge is applied, and begins the sweep of its engine. It returns nil if
// the job has no replica.
func (w *sweeper) replicaOf(j *sweepJob) (*Stream, error) {
	g := w.c.group(j.group)
	switch {
	case j.group == removedData:
		return nil, nil
	case g == nil && !w.c.reconciler.caughtUp.Load():
		return nil, errSweepReplica
	case g == nil || g.stream == nil || g.stream.hasNoReplica():
		return nil, nil // Its removal has a job of its own.
	}
	l := g.stream.local.Load()
	if l == nil {
		return nil, errSweepReplica
	}
	if j.local != nil && j.local != l {
		j.local, j.step, j.index, j.restored = nil, nil, 0, true
	}
	applied := l.machine.Applied().Index
	if applied < j.index {
		return nil, errSweepReplica
	}
	if j.local == nil {
		j.local, j.index = l, cmp.Or(j.index, applied)
		if e, ok := l.engine.(storage.Sweeper); ok && j.purged {
			j.step = e.BeginSweep() // Early, because the engines of one database then share their compactions.
		}
	}
	return g.stream, nil
}

// inService runs background work on the engine of a running replica. The files of any other replica stay as they are.
func inService(s *Stream, l *local, work func() error) error {
	s.maint.Lock()
	defer s.maint.Unlock()
	if l.closed || s.rep.Load() == nil || !checkEngine(s, l) {
		return errSweepReplica
	}
	return work()
}

func (w *sweeper) truncate(j *sweepJob, pause time.Duration) error {
	s, err := w.replicaOf(j)
	if s == nil {
		return err
	}
	if j.restored || j.local.machine.Durable().Index < j.index {
		if err := inService(s, j.local, j.local.machine.Checkpoint); err != nil {
			return err
		}
		j.restored = false
		w.sleep(pause)
	}
	return w.forget(s, j.local, j.index, w.elapsed(j.waitsFrom, sweepPatience))
}

// forget calls Replica.Forget on the replica's goroutine.
func (w *sweeper) forget(s *Stream, l *local, index uint64, force bool) error {
	result := make(chan error, 1)
	s.shard.Call(func() {
		if r := s.rep.Load(); r != nil && s.local.Load() == l {
			result <- r.Forget(index, force)
		} else {
			result <- errSweepReplica
		}
	})
	select {
	case err := <-result:
		return err
	case <-time.After(sweepPoll): // The shard ends with its account's last stream.
	case <-w.c.Ctx.Done():
	}
	return errSweepReplica
}

func (w *sweeper) rewrite(j *sweepJob, pause time.Duration) error {
	s, err := w.replicaOf(j)
	if rocks := w.c.stores.rocks.Load(); j.group == removedData && j.step == nil && rocks != nil {
		j.step = rocks.BeginSweep()
	} else if s == nil && j.group != removedData {
		return err
	}
	for done := j.step == nil; !done; {
		var cost int64
		step := func() (err error) {
			cost, done, err = j.step(w.space())
			return err
		}
		if s != nil {
			err = inService(s, j.local, step)
		} else {
			err = step()
		}
		if err != nil {
			return err
		}
		if !w.sleep(max(pause, time.Duration(float64(cost)/sweepRate*float64(time.Second)))) {
			return w.c.Ctx.Err()
		}
	}
	return nil
}

// roll starts a log segment for the jobs whose logs are truncated.
func (w *sweeper) roll(jobs []*sweepJob, started bool) error {
	ready := slices.DeleteFunc(slices.Clone(jobs), func(j *sweepJob) bool { return !j.truncated || j.below != 0 })
	if len(ready) == 0 || w.retiring != 0 || !started && !w.elapsed(w.rolled, rollEvery) {
		return nil
	}
	below, err := awaitLog(w, w.c.Log.Roll)
	if err != nil {
		return err
	}
	w.retiring, w.rolled = below, time.Now()
	for _, j := range ready {
		j.below = below
	}
	return nil
}

// retire deletes the segments from before the last roll, once retireGrace has passed.
func (w *sweeper) retire() error {
	for w.retiring != 0 && w.elapsed(w.rolled, retireGrace) && w.sleep(retirePause) {
		out, err := awaitLog(w, func(space int64, done func(wal.Retirement, error)) {
			w.c.Log.Retire(w.retiring, space, w.elapsed(w.rolled, sweepPatience), done)
		})
		for _, g := range out.Large {
			err = cmp.Or(err, w.shorten(g))
		}
		if err != nil || out.Large != nil {
			return err
		}
		if out.Done {
			w.retiring = 0
		}
	}
	return nil
}

// shorten truncates the older part of a log that is too large to relocate without stalling other writes. This is the one
// case in which a sweep truncates a log without a purge, so it drops only entries that every member has.
func (w *sweeper) shorten(id wal.GroupID) error {
	var l *local
	g := w.c.group(id)
	if g != nil && g.stream != nil {
		l = g.stream.local.Load()
	}
	if l == nil {
		return fmt.Errorf("the log of group %d is too large to copy: %w", id, errSweepReplica)
	}
	applied, keep := l.machine.Applied().Index, int(w.c.Log.LargeBytes()/2)
	index := max(1, w.c.Log.Suffix(id, 0, applied, keep, keep)) - 1
	if st, _ := w.c.Log.State(id); index < st.First {
		index = applied // Its last entry alone is too large.
	}
	if err := inService(g.stream, l, l.machine.Checkpoint); err != nil {
		return err
	}
	if err := w.forget(g.stream, l, index, false); err != nil {
		w.sleep(sweepDelay / 4) // Each attempt costs a checkpoint.
		return fmt.Errorf("the log of stream %s is too large to copy: %w", g.stream.Name(), err)
	}
	return nil
}

// awaitLog passes the available space to a call of the log, and waits for its result.
func awaitLog[T any](w *sweeper, call func(space int64, done func(T, error))) (result T, err error) {
	if w.c.Log.NoSpace() {
		return result, wal.ErrNoRoom // The call would wait for space.
	}
	results := make(chan T, 1)
	err = loop.Await(w.c.Ctx, func(done func(error)) {
		call(w.space(), func(r T, err error) {
			results <- r
			done(err)
		})
	})
	select {
	case result = <-results:
	default:
	}
	return result, err
}
