package cluster

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
)

// removedData is the group of the job that sweeps what deleted replicas have left in the log and the shared database.
const removedData wal.GroupID = 0

// sweepJob is the sweep of one replica.
type sweepJob struct {
	group  wal.GroupID
	since  time.Time // of the first purge that it covers
	purged bool      // the engine has removed values; otherwise only the log may have any
	noted  uint64    // the log index of the last purge or snapshot; 0 if it is unknown

	// The sweeper owns the rest once the job is active.
	index     uint64    // the log is truncated through it; 0: through all that is applied
	restored  bool      // from an earlier process, whose last checkpoint may not be on disk
	waitsFrom time.Time // for the other members
	local     *local    // that step belongs to
	step      storage.SweepStep
	retryAt   time.Time // after a failure
	truncated bool
	rewritten bool
	below     uint64 // the log segments before this one must go; 0 until the log has been rolled

	blocked error // why the last attempt stopped; guarded by sweepQueue.mu
}

// sweepQueue holds the unfinished sweeps, and keeps their list in host.SweepFile.
//
// A purge is noted before its engine commits it, and the engines call save before they make a commit durable. After a
// crash, a purge is therefore either in the file, or is applied and noted again. The same holds for the removal of a
// replica, which the meta group replays.
type sweepQueue struct {
	host *host.Host
	wake chan struct{}

	saving sync.Mutex // taken before mu

	mu      sync.Mutex
	pending map[wal.GroupID]*sweepJob // they wait for the next sweep
	active  map[wal.GroupID]*sweepJob
	unsaved bool
}

// sweepRecord is the content of host.SweepFile.
type sweepRecord struct {
	Purged []wal.GroupID          `json:"purged,omitempty"`
	Logs   map[wal.GroupID]uint64 `json:"logs,omitempty"` // the other jobs, with their indexes
}

func newSweepQueue(h *host.Host) *sweepQueue {
	return &sweepQueue{host: h, wake: make(chan struct{}, 1), pending: map[wal.GroupID]*sweepJob{}, active: map[wal.GroupID]*sweepJob{}}
}

// notePurge requests a sweep for the purge in a log entry. It does not block.
func (q *sweepQueue) notePurge(g wal.GroupID, index uint64) { q.note(g, index, true) }

// noteSnapshot requests a sweep of the log that a snapshot replaces, because the snapshot may have skipped a purge.
func (q *sweepQueue) noteSnapshot(g wal.GroupID, index uint64) {
	if st, _ := q.host.Log.State(g); st.Last > replica.GenesisIndex {
		q.note(g, index, false)
	}
}

// noteRemoval requests a sweep after a replica's log or storage was deleted. A replica that has only moved needs one too,
// because this server will not learn of later purges.
func (q *sweepQueue) noteRemoval() { q.note(removedData, 0, false) }

func (q *sweepQueue) note(g wal.GroupID, index uint64, purged bool) *sweepJob {
	q.mu.Lock()
	defer q.mu.Unlock()
	j := q.pending[g]
	if j == nil {
		j = &sweepJob{group: g, since: time.Now()}
		q.pending[g], q.unsaved = j, true
		loop.Wake(q.wake)
	}
	q.unsaved = q.unsaved || !j.purged && (purged || index > j.noted)
	j.noted, j.purged = max(j.noted, index), j.purged || purged
	return j
}

// activate starts all pending jobs if one of them was noted before the given time, and reports whether it did. An active
// job of the same group starts over.
func (q *sweepQueue) activate(before time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	due := slices.Collect(maps.Values(q.pending)) // order: each for itself
	if !slices.ContainsFunc(due, func(j *sweepJob) bool { return j.since.Before(before) }) {
		return false
	}
	for _, j := range due {
		j.index, j.waitsFrom = j.noted, j.since
		if old := q.active[j.group]; old != nil {
			j.since, j.purged, j.blocked = old.since, j.purged || old.purged, old.blocked
			if !old.truncated {
				j.index, j.waitsFrom, j.restored = max(j.index, old.index), old.waitsFrom, old.restored
			}
		}
		q.active[j.group] = j
	}
	clear(q.pending)
	return true
}

// jobs returns the active jobs by group.
func (q *sweepQueue) jobs() (all []*sweepJob) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, g := range slices.Sorted(maps.Keys(q.active)) {
		all = append(all, q.active[g])
	}
	return all
}

// all returns the active and the pending jobs. The caller holds q.mu.
func (q *sweepQueue) all() []*sweepJob {
	return slices.AppendSeq(slices.Collect(maps.Values(q.active)), maps.Values(q.pending)) // order: callers do not depend on it
}

func (q *sweepQueue) empty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.pending)+len(q.active) == 0 && !q.unsaved
}

// removals reports whether deleted replicas await a sweep.
func (q *sweepQueue) removals() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.pending[removedData] != nil
}

func (q *sweepQueue) block(j *sweepJob, reason error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	j.blocked = reason
}

func (q *sweepQueue) finish(j *sweepJob) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.active, j.group)
	q.unsaved = true
}

func (q *sweepQueue) path() string { return filepath.Join(q.host.Options.Dir, host.SweepFile) }

// save writes the file if it is outdated. After a failure the next call tries again. A failure must not stop a checkpoint,
// which may be what frees a full disk.
func (q *sweepQueue) save() {
	q.saving.Lock()
	defer q.saving.Unlock()
	record, outdated := q.takeRecord()
	if !outdated {
		return
	}
	content, err := json.Marshal(record)
	if len(record.Purged)+len(record.Logs) == 0 {
		err = host.RemoveFile(q.host.Options.FS, q.path())
	} else if err == nil {
		err = durable.Replace(q.host.Options.FS, q.path(), ".new", content)
	}
	if err != nil {
		q.host.Options.Logger.Debug("Failed to record the unfinished sweeps", "error", err)
		q.mu.Lock()
		defer q.mu.Unlock()
		q.unsaved = true
	}
}

func (q *sweepQueue) takeRecord() (r sweepRecord, outdated bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.unsaved {
		return r, false
	}
	q.unsaved, r.Logs = false, map[wal.GroupID]uint64{}
	for _, j := range q.all() {
		if j.purged {
			r.Purged = append(r.Purged, j.group)
		} else {
			r.Logs[j.group] = max(r.Logs[j.group], j.noted)
		}
	}
	slices.Sort(r.Purged)
	r.Purged = slices.Compact(r.Purged)
	return r, true
}

// load restores the jobs of an earlier process. It runs before the engines are opened.
func (q *sweepQueue) load() {
	var record sweepRecord
	content, err := host.ReadFile(q.host.Options.FS, q.path())
	if errors.Is(err, fs.ErrNotExist) {
		return
	}
	if err == nil {
		err = json.Unmarshal(content, &record)
	}
	if err != nil {
		q.host.Options.Logger.Warn("Cannot read the list of unfinished sweeps; repeat the recent purges", "file", q.path(), "error", err)
		q.noteRemoval()
		return
	}
	for _, g := range record.Purged {
		q.note(g, 0, true).restored = true
		delete(record.Logs, g) // Its index may precede the purge.
	}
	for g, index := range record.Logs { // order: each for itself
		q.note(g, index, false).restored = true
	}
}
