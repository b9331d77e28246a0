package sweep

import (
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
)

// record is the part of a schedule that survives a restart. Release 0.13 reads only Purged and Logs, so they list all jobs.
type record struct {
	Purged []wal.GroupID          `json:"purged,omitempty"`
	Logs   map[wal.GroupID]uint64 `json:"logs,omitempty"` // the other jobs, with their indexes

	Pending   map[wal.GroupID]unixTime     `json:"pending,omitempty"` // job.since, for those in Purged
	Active    map[wal.GroupID]activeRecord `json:"active,omitempty"`  // for those in Purged
	Rewritten map[wal.GroupID]unixTime     `json:"rewritten,omitempty"`
	Balance   int64                        `json:"balance"`
	At        unixTime                     `json:"at,omitempty"` // of Balance
}

type activeRecord struct {
	Since    unixTime `json:"since"`
	Size     int64    `json:"size"`
	Credit   int64    `json:"credit"`
	Prepaid  bool     `json:"prepaid,omitempty"`
	Demanded bool     `json:"demanded,omitempty"`
	Resume   []byte   `json:"resume,omitempty"`
}

// unixTime is a time in seconds. It is rounded up, so that restarts gain no budget.
type unixTime int64

func unixTimeOf(t time.Time) unixTime { return unixTime(t.Add(time.Second - 1).Unix()) }

// atMost returns the time, or now if the clock has gone back since. The result has now's monotonic reading, so that a later
// step of the clock does not move it.
func (t unixTime) atMost(now time.Time) time.Time {
	return now.Add(min(0, time.Unix(int64(t), 0).Sub(now)))
}

// takeRecord returns the record, which the caller must save.
func (s *schedule) takeRecord() record {
	s.unsaved, s.unsavedBytes = false, 0
	r := record{
		Logs: map[wal.GroupID]uint64{}, Pending: map[wal.GroupID]unixTime{}, Active: map[wal.GroupID]activeRecord{},
		Rewritten: map[wal.GroupID]unixTime{}, Balance: s.budget.balance, At: unixTimeOf(s.budget.at),
	}
	for _, j := range s.jobs() {
		switch {
		case !j.purged:
			r.Logs[j.group] = max(r.Logs[j.group], j.last)
			continue
		case s.active[j.group] == j:
			r.Active[j.group] = activeRecord{unixTimeOf(j.since), j.size, j.credit, j.prepaid, j.demanded, j.resume}
		default:
			r.Pending[j.group] = unixTimeOf(j.since)
		}
		r.Purged = append(r.Purged, j.group)
	}
	r.Purged = slices.Compact(r.Purged)
	for g, at := range s.rewritten { // order: a map again
		r.Rewritten[g] = unixTimeOf(at)
	}
	return r
}

// restore adds the record of an earlier process to a new schedule.
func (s *schedule) restore(now time.Time, r record) {
	if r.At != 0 {
		s.budget = budget{at: r.At.atMost(now)}
		s.budget.add(r.Balance)
	}
	for g, at := range r.Rewritten { // order: a map again
		s.rewritten[g] = at.atMost(now)
	}
	for g, index := range r.Logs { // order: each for itself
		s.note(now, g, index, false).restored = true
	}
	for _, g := range r.Purged {
		a, active := r.Active[g]
		if active {
			s.active[g] = &job{
				group: g, since: a.Since.atMost(now), due: now, purged: true, restored: true, demanded: a.Demanded,
				size: a.Size, credit: max(0, a.Credit-saveBytes), prepaid: a.Prepaid, resume: a.Resume, resumeAt: now.Add(s.speed.of(delay)),
			}
		}
		if since, pending := r.Pending[g]; pending || !active {
			j := s.note(now, g, 0, true)
			j.restored, j.last = true, 0 // The index of a snapshot may precede the purge.
			if pending {
				j.since = since.atMost(now)
			}
		}
	}
}
