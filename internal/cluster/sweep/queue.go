package sweep

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
)

// Options configure a Queue.
type Options struct {
	FS      vfs.FS
	Path    string // of the file with the unfinished sweeps and the budget
	Logger  *slog.Logger
	Speedup Speedup
}

// Queue holds a server's unfinished sweeps, and keeps them in a file. Any goroutine may call its methods.
//
// A purge is noted before its engine commits it, and the engines call Save before they make a commit durable. After a
// crash, a purge is therefore either in the file, or is applied and noted again. The same holds for the removal of a
// replica, which the meta group replays.
type Queue struct {
	opts Options
	wake chan struct{}

	saving sync.Mutex // taken before mu

	mu sync.Mutex // taken inside an engine's transaction, so nothing may call an engine under it
	s  *schedule
}

// NewQueue returns an empty queue.
func NewQueue(o Options) *Queue {
	return &Queue{opts: o, wake: make(chan struct{}, 1), s: newSchedule(time.Now(), o.Speedup)}
}

// with calls fn with the schedule and the time.
func (q *Queue) with(fn func(s *schedule, now time.Time)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	fn(q.s, time.Now())
}

// NotePurge requests a sweep for the purge in a log entry. It does not block.
func (q *Queue) NotePurge(g wal.GroupID, index uint64) { q.note(g, index, true) }

// NoteSnapshot requests a sweep of the log and the state that a snapshot replaces, because it may have skipped a purge.
func (q *Queue) NoteSnapshot(g wal.GroupID, index uint64) { q.note(g, index, false) }

// NoteRemoval requests a sweep after a replica's log or storage was deleted. A replica that has only moved needs one too,
// because this server will not learn of later purges.
func (q *Queue) NoteRemoval() { q.note(removedData, 0, false) }

func (q *Queue) note(g wal.GroupID, index uint64, purged bool) {
	q.with(func(s *schedule, now time.Time) { s.note(now, g, index, purged) })
	loop.Wake(q.wake)
}

// HasRemovals reports whether deleted replicas await a sweep.
func (q *Queue) HasRemovals() (has bool) {
	q.with(func(s *schedule, _ time.Time) { has = s.pending[removedData] != nil })
	return has
}

// Demand starts the sweep of a group's purges through index without regard to the budget, and returns its progress. It may be
// repeated. The local replica must have applied index.
func (q *Queue) Demand(g wal.GroupID, index uint64) (p Progress) {
	q.with(func(s *schedule, _ time.Time) { p = progressOf(s.demand(g, index)) })
	return p
}

// Status returns the state of the sweeps. diskFull says whether the server refuses writes for lack of space.
func (q *Queue) Status(diskFull bool) (st Status) {
	q.with(func(s *schedule, now time.Time) { st = s.status(now, diskFull) })
	return st
}

func (q *Queue) idle() (idle bool) {
	q.with(func(s *schedule, _ time.Time) { idle = len(s.pending)+len(s.active) == 0 && !s.unsaved })
	return idle
}

// Save writes the file if it is outdated. After a failure the next call tries again. A failure must not stop a checkpoint,
// which may be what frees a full disk.
func (q *Queue) Save() {
	q.saving.Lock()
	defer q.saving.Unlock()
	var r *record
	q.with(func(s *schedule, _ time.Time) {
		if s.unsaved {
			r = new(s.takeRecord())
		}
	})
	if r == nil {
		return
	}
	content, err := json.Marshal(r)
	if err == nil {
		err = durable.Replace(q.opts.FS, q.opts.Path, ".new", content)
	}
	if err != nil {
		q.opts.Logger.Debug("Failed to record the unfinished sweeps", "error", err)
	}
	q.with(func(s *schedule, _ time.Time) {
		s.charge(int64(len(content))) // With thousands of buckets, it counts.
		s.unsaved = s.unsaved || err != nil
	})
}

// Load restores the jobs and the budget of an earlier process. It must run before the engines are opened.
func (q *Queue) Load() {
	var r record
	content, err := host.ReadFile(q.opts.FS, q.opts.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err == nil {
		err = json.Unmarshal(content, &r)
	}
	if err != nil {
		q.opts.Logger.Warn("Cannot read the list of unfinished sweeps; repeat the recent purges", "file", q.opts.Path, "error", err)
		q.NoteRemoval()
		return
	}
	q.with(func(s *schedule, now time.Time) { s.restore(now, r) })
}
