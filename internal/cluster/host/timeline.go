package host

import (
	"encoding/json"
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Progress is how far a server has written its log. Each server reports its progress to its peers, which remember it
// and send it back in every handshake. If the server's disk has less than a peer remembers, the disk was restored.
//
// A joining server writes no timeline file until it has the meta group's state. Run is then 0, RunID
// identifies the process, and peers keep the report in memory only.
type Progress struct {
	Run     uint64 `json:"run"`     // counts the server's starts, from 1
	RunID   uint64 `json:"run_id"`  // random, because a restored disk counts the same starts again
	Batches uint64 `json:"batches"` // see wal.Log.Batches
}

// After reports whether p is more recent than o.
func (p Progress) After(o Progress) bool {
	if p.Run == 0 && o.Run == 0 && p.RunID != o.RunID {
		return p.RunID != 0 // The new process was reminded of o in its handshake.
	}
	return p.Run > o.Run || p.Run == o.Run && p.RunID == o.RunID && p.Batches > o.Batches
}

// Timeline records the log batch at which each run (start) of the server began, for detecting a disk that was restored
// from a snapshot. A plain batch counter would not suffice, because a restored server can write past the value that an
// offline peer remembers.
type Timeline struct {
	Server  uint64 `json:"server"`
	Cluster uint64 `json:"cluster"`

	// Settled is the number of server starts before Runs[0]. A peer's report about one of those starts is ignored,
	// because it is too old to check or reveals a restored disk that was already handled.
	Settled uint64        `json:"settled"`
	Runs    []TimelineRun `json:"runs"`
	// Dismissed lists the RunIDs of server starts for which a restored disk was already handled. It is needed only if a
	// peer's report has no run number (see Progress), because such a report cannot be compared with Settled.
	Dismissed []uint64 `json:"dismissed,omitempty"`

	Restore *Restore `json:"rollback,omitempty"`
}

// TimelineRun is one start of the server.
type TimelineRun struct {
	ID    uint64 `json:"id"`
	Start uint64 `json:"start"` // the last batch before the run
}

// Restore records that this server's disk was restored from a snapshot. It is kept until all replicas have recovered.
type Restore struct {
	Cause    string `json:"cause"`
	Detected int64  `json:"detected"` // Unix nanoseconds
	Member   uint64 `json:"member"`   // the affected member of the meta group; 0 once it has recovered

	// Replicas lists the Raft ids of the stream replicas that still have to recover. It is empty until this server has
	// learned its replicas from the meta group, and until then every local replica counts as restored.
	Replicas []uint64 `json:"replicas,omitempty"`
}

const (
	timelineFile = "timeline"
	timelineRuns = 64 // number of runs kept
)

// Covers reports whether the data directory contains all the log writes that a peer remembers (p). If it does not, the
// disk was restored. end is the number of the last log batch written since the latest recorded server start.
func (t *Timeline) Covers(p Progress, end uint64) bool {
	if p.Run <= t.Settled {
		return true
	}
	i := p.Run - t.Settled - 1
	if i >= uint64(len(t.Runs)) || t.Runs[i].ID != p.RunID {
		return false
	}
	if i+1 < uint64(len(t.Runs)) {
		end = t.Runs[i+1].Start
	}
	return p.Batches <= end
}

// LastRun returns the number of the latest server start.
func (t *Timeline) LastRun() uint64 { return t.Settled + uint64(len(t.Runs)) }

// WithRun returns the timeline with one more run.
func (t Timeline) WithRun(r TimelineRun) Timeline {
	t.Runs = append(t.Runs[:len(t.Runs):len(t.Runs)], r)
	if len(t.Runs) > timelineRuns {
		t.Settled, t.Runs = t.Settled+1, t.Runs[1:]
	}
	return t
}

// WithRestore returns a copy of the timeline that records a restored disk. p is the evidence: log progress that a peer
// remembers but the disk lacks. The new timeline ignores further reports about the server start that p belongs to, and
// about earlier starts, so that the same restore is not detected twice.
func (t Timeline) WithRestore(r *Restore, p Progress) Timeline {
	t.Settled, t.Runs, t.Restore = max(t.LastRun(), p.Run), nil, r
	if p.Run == 0 && p.RunID != 0 {
		t.Dismissed = append([]uint64{p.RunID}, t.Dismissed[:min(len(t.Dismissed), timelineRuns)]...)
	}
	return t
}

// LoadTimeline reads the history of server starts from a data directory. The result is empty if both copies of the file
// are missing, corrupt, or from before a cluster recovery. That errs on the safe side: if a peer remembers an earlier
// start, the directory is treated as restored.
func LoadTimeline(fsys vfs.FS, dir string, id Identity) (Timeline, error) {
	both, err := Doubled{fsys, dir, timelineFile}.Read()
	if err != nil {
		return Timeline{}, fmt.Errorf("read the timeline file (the history of server starts): %w", err)
	}
	for _, v := range both { // The first copy is written first, so it is never the older one.
		var t Timeline
		if v.Err == nil && json.Unmarshal(v.Text, &t) == nil && t.Server == id.Server && t.Cluster == id.Cluster {
			return t, nil
		}
	}
	return Timeline{Server: id.Server, Cluster: id.Cluster}, nil
}

// Save durably writes both copies of the timeline.
func (t *Timeline) Save(fsys vfs.FS, dir string) error {
	if err := (Doubled{fsys, dir, timelineFile}).Write(append(EncodeJSON(t), '\n')); err != nil {
		return fmt.Errorf("write the timeline file (the history of server starts): %w", err)
	}
	return nil
}

// EncodeJSON encodes a value that is known to be encodable.
func EncodeJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("cluster: encode %T: %v", v, err)) // Our own types, always encodable.
	}
	return b
}
