package sweep

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
)

const (
	poll = time.Second            // between attempts of a step that has to wait
	tick = 100 * time.Millisecond // between the steps of running sweeps

	// patience is how long a log is kept for a slow or absent member. With restTime, it must stay below the deadline.
	// A job that starts late still waits patienceMin, because its last purge may be new.
	patience    = 10 * time.Minute
	patienceMin = time.Minute

	laneRate   = 8 << 20          // bytes per second that the engines process in each lane
	smallBytes = 16 << 20         // the size up to which a replica is in the lane for small ones
	spread     = 10 * time.Second // over which a step visits many small replicas
)

// Server is what sweeps need of their server.
type Server interface {
	// Replica returns the local replica of a group, nil if it has none, or ErrReplica. Results for one replica are equal.
	Replica(wal.GroupID) (LocalReplica, error)
	// GroupsOnDisk lists the groups whose state does not depend on their log.
	GroupsOnDisk() []wal.GroupID
	// SharedStore returns the store that keeps the bytes of dropped engines, or nil.
	SharedStore() storage.Sweeper
	// Room measures the disk space that writes may still use.
	Room() int64
}

// LocalReplica is a replica on this server. Its methods return ErrReplica once it is out of service.
type LocalReplica interface {
	storage.Sweeper // BeginSweep returns nil if the engine has no files

	Applied() uint64
	Durable() uint64
	RewriteBytes() int64 // the most that a sweep of its engine should write
	Checkpoint() error
	Forget(index uint64, force bool) error // see replica.Replica.Forget
}

// task is the progress of an active job. Only the runner uses it.
type task struct {
	job // as it was started; last is the index through which the log is truncated, or 0 for all that is applied

	began   time.Time
	replica LocalReplica // that step belongs to
	step    storage.SweepStep
	held    int64 // see storage.SweepProgress

	truncation, rewrite stage
	waited              bool   // its truncation was not immediate
	below               uint64 // the log segments before this one must go; 0 until the log has been rolled
}

// stage is a part of a task that may have to be repeated.
type stage struct {
	done    bool
	err     error // of the last attempt
	retryAt time.Time
}

func (s *stage) ready() bool { return !s.done && !time.Now().Before(s.retryAt) }

// runner carries out the jobs of a Queue. It takes one step at a time, so that a sweep can start while another one runs.
type runner struct {
	ctx    context.Context
	queue  *Queue
	server Server
	speed  Speedup

	tasks      []*task // smallest first
	log        logSweep
	lanes      [2]time.Time // when the next step may start, for small and for other replicas
	lookedAt   time.Time    // when the schedule was last asked
	progressed bool         // the last pass has left work that only its pace holds back
}

// Run carries out the sweeps of a server until ctx is done. Busy groups must truncate their logs within checkpointAge.
func Run(ctx context.Context, q *Queue, server Server, log *wal.Log, checkpointAge time.Duration) {
	r := &runner{ctx: ctx, queue: q, server: server, speed: q.opts.Speedup}
	r.log = logSweep{log: log, grace: checkpointAge + 2*time.Second}
	for pause := poll; r.sleep(pause); {
		r.startTasks()
		q.Save() // A sweep is charged before it writes.
		r.progressed = false
		r.advance()
		pause = poll
		if r.progressed {
			pause = tick
		}
		if q.idle() {
			select {
			case <-q.wake:
			case <-ctx.Done():
			}
		}
	}
}

func (r *runner) elapsed(since time.Time, d time.Duration) bool {
	return time.Since(since) >= r.speed.of(d)
}

func (r *runner) sleep(d time.Duration) bool { return loop.Sleep(r.ctx, r.speed.of(d)) }

// space returns the disk space that a step may take.
func (r *runner) space() int64 {
	var held int64
	for _, t := range r.tasks {
		held += t.held
	}
	return storage.SweepSpace(r.server.Room(), held)
}

// startTasks adds the jobs that the schedule starts now.
func (r *runner) startTasks() {
	if !r.elapsed(r.lookedAt, poll) {
		return
	}
	r.lookedAt = time.Now()
	var groups []wal.GroupID
	r.queue.with(func(s *schedule, now time.Time) { groups = s.unmeasured(now) })
	for _, g := range groups {
		var size int64
		rep, err := r.replica(g)
		if rep != nil {
			size = rep.RewriteBytes()
		}
		r.queue.with(func(s *schedule, now time.Time) { s.measured(now, g, size, err) })
	}
	r.queue.with(func(s *schedule, now time.Time) {
		for _, j := range s.start(now) {
			r.tasks = append(r.tasks, &task{job: j, began: now})
		}
	})
	slices.SortFunc(r.tasks, func(a, b *task) int { return bySize(&a.job, &b.job) })
}

func (r *runner) replica(g wal.GroupID) (LocalReplica, error) {
	if g == removedData {
		return nil, nil
	}
	return r.server.Replica(g)
}

// advance takes each task as far as its pace allows.
func (r *runner) advance() {
	pause := min(tick, spread/time.Duration(max(1, len(r.tasks))))
	for _, t := range r.tasks {
		if t.truncation.ready() && r.ctx.Err() == nil {
			err := r.truncate(t, pause)
			r.settle(t, &t.truncation, err == nil, err)
			t.waited = t.waited || err != nil
		}
	}
	r.advanceLog()
	for _, t := range r.tasks {
		r.rewriteAtPace(t, pause)
	}

	before := len(r.tasks)
	r.queue.with(func(s *schedule, now time.Time) {
		r.tasks = slices.DeleteFunc(r.tasks, func(t *task) bool {
			if t.rewrite.done && r.log.retired(t.below) {
				s.finish(now, t.group)
				return true
			}
			s.active[t.group].blocked = cmp.Or(t.rewrite.err, t.truncation.err, r.log.errFor(t))
			return false
		})
	})
	if before > 0 && len(r.tasks) == 0 {
		r.queue.opts.Logger.Info("Swept purged and deleted data from the disk")
	}
}

// settle records the outcome of an attempt.
func (r *runner) settle(t *task, s *stage, done bool, err error) {
	failed := err != nil && causeOf(err) == Failed && r.ctx.Err() == nil
	if failed && causeOf(s.err) != Failed {
		r.queue.opts.Logger.Warn("Sweep failed; retrying", "group", t.group, "error", err)
	}
	s.done, s.err = done, err
	if failed {
		s.retryAt = time.Now().Add(r.speed.of(delay))
	} else if err != nil {
		s.retryAt = time.Now().Add(r.speed.of(poll))
	}
}

// attach sets the replica of a task whose purge is applied, and begins the sweep of its engine. It leaves t.replica nil if
// there is no replica, whose removal has a job of its own.
func (r *runner) attach(t *task) error {
	rep, err := r.replica(t.group)
	if err != nil {
		return err
	}
	if t.replica != nil && t.replica != rep {
		t.replica, t.step, t.held, t.last, t.resume, t.restored = nil, nil, 0, 0, nil, true
	}
	if rep == nil {
		return nil
	}
	applied := rep.Applied()
	if applied < t.last {
		return ErrReplica
	}
	if t.replica == nil { // Begin early, because the engines of one database then share their compactions.
		t.replica, t.last = rep, cmp.Or(t.last, applied)
		t.step = rep.BeginSweep(storage.SweepOptions{ReplacedOnly: !t.purged, Resume: t.resume})
	}
	return nil
}

func (r *runner) truncate(t *task, pause time.Duration) error {
	if err := r.attach(t); err != nil || t.replica == nil {
		return err
	}
	if t.restored || t.replica.Durable() < t.last {
		if err := t.replica.Checkpoint(); err != nil {
			return err
		}
		t.restored = false
		r.sleep(pause)
	}
	return t.replica.Forget(t.last, r.elapsed(t.due, patience) && r.elapsed(t.began, patienceMin))
}

// rewriteAtPace takes the steps of a task that its lane allows before the next tick.
func (r *runner) rewriteAtPace(t *task, pause time.Duration) {
	lane := &r.lanes[min(1, t.size/smallBytes)]
	for end := time.Now().Add(r.speed.of(tick)); t.rewrite.ready() && r.ctx.Err() == nil; {
		r.progressed = r.progressed || t.rewrite.err == nil
		if !lane.Before(end) {
			return
		}
		p, err := r.rewrite(t)
		t.held = p.Held
		r.queue.with(func(s *schedule, _ time.Time) { s.wrote(t.group, p.Written, t.resume) })
		r.settle(t, &t.rewrite, p.Done && err == nil, err)
		bytes := max(p.Read, p.Written)
		if bytes == 0 {
			return // It may be waiting for the engine's background work.
		}
		*lane = latest(*lane, time.Now()).Add(r.speed.of(max(pause, time.Duration(float64(bytes)/laneRate*float64(time.Second)))))
	}
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// rewrite takes one step in the engine or the store.
func (r *runner) rewrite(t *task) (storage.SweepProgress, error) {
	if err := r.attach(t); err != nil {
		return storage.SweepProgress{Held: t.held}, err
	}
	if store := r.server.SharedStore(); t.group == removedData && t.step == nil && store != nil {
		t.step = store.BeginSweep(storage.SweepOptions{})
	}
	if t.step == nil {
		return storage.SweepProgress{Done: true}, nil
	}
	p, err := t.step(r.space())
	if p.Resume != nil {
		t.resume = p.Resume
	}
	return p, err
}
