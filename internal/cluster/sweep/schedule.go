package sweep

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
)

const (
	delay = 20 * time.Second // after the first purge, so that later ones share the sweep

	// saveBytes is how much sweeps may write before their progress is saved. A crash costs a sweep that much of its credit.
	saveBytes = 16 << 20
)

// removedData is the group of the job that sweeps what deleted replicas have left in the log and the shared database.
const removedData wal.GroupID = 0

// job is the sweep of one replica.
type job struct {
	group       wal.GroupID
	since       time.Time // of the first purge that it covers
	due         time.Time // its deadline counts from here; zero while it waits for the budget
	first, last uint64    // the log indexes of its purges and snapshots; 0 if unknown
	purged      bool      // the engine has removed values; otherwise it has only replaced its whole state
	restored    bool      // it is from an earlier process, whose last checkpoint may not be on disk
	demanded    bool      // a client waits for it, so the budget does not apply

	size       int64 // the most that its engine should write; negative while that is unknown
	measuredAt time.Time
	blocked    error // why the last attempt stopped

	// Once it is active.
	resumeAt time.Time // if an earlier process has started it
	running  bool      // start has returned it in this process
	credit   int64     // what it may write without a further charge
	prepaid  bool      // the credit is from the budget, which gets back the rest
	written  int64
	resume   []byte // see storage.SweepOptions
}

// schedule holds the unfinished sweeps, and decides when each one starts. A replica has at most one active job, and one that
// collects the later purges.
//
// A bucket may be rewritten once a day for free. A further sweep starts when the budget covers a whole rewrite, so a large
// bucket cannot put a small one into debt. The log's cost, and any excess of an engine, are charged afterwards.
type schedule struct {
	speed     Speedup
	pending   map[wal.GroupID]*job
	active    map[wal.GroupID]*job
	rewritten map[wal.GroupID]time.Time // when each bucket's last free sweep started
	budget    budget

	// Repeated sweeps must not use up the rests of first ones.
	firstRests, repeatRests rests

	unsaved      bool  // the record has changed
	unsavedBytes int64 // written since it was last taken
}

func newSchedule(now time.Time, speed Speedup) *schedule {
	return &schedule{
		speed: speed, budget: budget{balance: burst, at: now},
		pending: map[wal.GroupID]*job{}, active: map[wal.GroupID]*job{}, rewritten: map[wal.GroupID]time.Time{},
	}
}

func (s *schedule) elapsed(since, now time.Time, d time.Duration) bool {
	return now.Sub(since) >= s.speed.of(d)
}

// note requests a sweep for a purge in a log entry, or otherwise for a snapshot at that index.
func (s *schedule) note(now time.Time, g wal.GroupID, index uint64, purged bool) *job {
	j := s.pending[g]
	if j == nil {
		j = &job{group: g, since: now, due: now, first: index, size: -1}
		s.pending[g], s.unsaved = j, true
	}
	if !j.purged && (purged || index > j.last) {
		j.size, s.unsaved = -1, true
	}
	if !purged {
		j.first = 0 // A snapshot may have skipped any earlier purge.
	}
	j.last, j.purged = max(j.last, index), j.purged || purged
	return j
}

// demand exempts the jobs that cover a group's purges through index from the budget and the rests. It returns the first of
// them, or nil if those purges are swept. The replica must have applied index, so that no later job can cover one.
func (s *schedule) demand(g wal.GroupID, index uint64) (next *job) {
	for _, j := range []*job{s.pending[g], s.active[g]} {
		if j == nil || j.first > index {
			continue
		}
		j.demanded, next = true, j
	}
	return next
}

// unmeasured returns the groups whose size start needs. The caller passes each one to measured.
func (s *schedule) unmeasured(now time.Time) (groups []wal.GroupID) {
	for g, j := range s.pending { // order: sorted below
		if j.size < 0 || s.elapsed(j.measuredAt, now, delay) {
			groups = append(groups, g)
		}
	}
	slices.Sort(groups)
	return groups
}

// measured records how many bytes a rewrite of a replica takes, or why that is unknown.
func (s *schedule) measured(now time.Time, g wal.GroupID, size int64, err error) {
	j := s.pending[g]
	j.size, j.blocked, j.measuredAt = size, err, now
	if !s.elapsed(j.since, now, delay) {
		j.measuredAt = j.since // Measure again just before the start.
	}
	if err != nil {
		j.size = -1
	} else if !j.purged {
		j.size = 0
	}
}

// isFirst reports whether a job is its bucket's first in a day, or rewrites no bucket.
func (s *schedule) isFirst(j *job, now time.Time) bool {
	at, ok := s.rewritten[j.group]
	return !j.purged || !ok || s.elapsed(at, now, day)
}

// start makes jobs active, and returns copies of those that the caller must now carry out.
func (s *schedule) start(now time.Time) (started []job) {
	s.budget.refill(now, s.goal(now), s.speed)
	var ready []*job
	var firstIsDue, repeatIsDue bool
	for _, j := range s.pending { // order: sorted below
		switch {
		case !s.mayStart(j, now):
		case j.demanded:
			s.activate(j, now)
		default:
			ready = append(ready, j)
			ripe, first := s.elapsed(j.since, now, delay), s.isFirst(j, now)
			rested := s.firstRests.over(now, s.speed) || s.isLate(j, now)
			firstIsDue = firstIsDue || (ripe && first && rested)
			repeatIsDue = repeatIsDue || (ripe && !first && s.repeatRests.over(now, s.speed))
		}
	}
	if firstIsDue {
		s.firstRests.take(now, s.speed)
	}
	if firstIsDue || repeatIsDue {
		s.repeatRests.take(now, s.speed)
		slices.SortFunc(ready, bySize)
		for _, j := range ready {
			if s.mayStart(j, now) { // The smaller ones may have taken the balance.
				s.activate(j, now)
			}
		}
	}
	for _, j := range s.active { // order: sorted below
		if !j.running && (j.demanded || !now.Before(j.resumeAt)) {
			j.running, started = true, append(started, *j)
		}
	}
	slices.SortFunc(started, func(a, b job) int { return bySize(&a, &b) })
	return started
}

func bySize(a, b *job) int { return cmp.Or(cmp.Compare(a.size, b.size), cmp.Compare(a.group, b.group)) }

// goal returns the largest size that a job waits for, and that the budget can reach.
func (s *schedule) goal(now time.Time) (bytes int64) {
	for _, j := range s.pending { // order: a maximum
		if j.size > bytes && j.size <= savingsMax && !s.isFirst(j, now) {
			bytes = j.size
		}
	}
	return bytes
}

// isLate reports whether a job must start now, or might not within a day of its purge.
func (s *schedule) isLate(j *job, now time.Time) bool { return s.elapsed(j.since, now, day-restTime) }

// mayStart reports whether only the delay and the rests can hold a pending job back. It stops the job's deadline while the
// job waits for the budget.
func (s *schedule) mayStart(j *job, now time.Time) bool {
	affordable := j.demanded
	switch {
	case affordable:
	case s.isFirst(j, now):
		affordable = s.budget.balance > -overdraft || s.isLate(j, now)
	default:
		affordable = s.budget.balance >= max(0, j.size)
	}
	if !affordable {
		j.due = time.Time{}
		return false
	}
	if j.due.IsZero() {
		j.due = now
	}
	return j.size >= 0 && s.active[j.group] == nil
}

func (s *schedule) activate(j *job, now time.Time) {
	switch {
	case j.demanded || !j.purged:
	case s.isFirst(j, now):
		j.credit, s.rewritten[j.group] = j.size, now
	default:
		j.credit, j.prepaid = j.size, true
		s.budget.add(-j.size)
	}
	delete(s.pending, j.group)
	s.active[j.group], s.unsaved = j, true
}

// wrote charges the bytes that an active job's engine has written, and records from where the job can resume.
func (s *schedule) wrote(g wal.GroupID, bytes int64, resume []byte) {
	j := s.active[g]
	covered := min(bytes, j.credit)
	j.credit, j.written, j.resume = j.credit-covered, j.written+bytes, resume
	if !j.demanded {
		s.budget.add(covered - bytes)
	}
	s.unsavedBytes += bytes
	s.unsaved = s.unsaved || s.unsavedBytes >= saveBytes
}

// charge takes bytes from the budget that were written for no single job.
func (s *schedule) charge(bytes int64) { s.budget.add(-bytes) }

// inDebt reports whether sweeps have overdrawn the budget.
func (s *schedule) inDebt() bool { return s.budget.balance < 0 }

// finish ends an active job.
func (s *schedule) finish(now time.Time, g wal.GroupID) {
	if j := s.active[g]; j.prepaid {
		s.budget.add(j.credit)
	}
	delete(s.active, g)
	s.unsaved = true
	if len(s.active) == 0 {
		maps.DeleteFunc(s.rewritten, func(_ wal.GroupID, at time.Time) bool { return s.elapsed(at, now, day) })
	}
}

// jobs returns the active and the pending jobs, by group.
func (s *schedule) jobs() []*job {
	all := slices.AppendSeq(slices.Collect(maps.Values(s.active)), maps.Values(s.pending)) // order: sorted below
	slices.SortStableFunc(all, func(a, b *job) int { return cmp.Compare(a.group, b.group) })
	return all
}
