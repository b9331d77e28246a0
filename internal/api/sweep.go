package api

import "time"

// SweepSubject is the subject prefix of a SweepRequest. The stream name and the subject of the purged key follow it.
const SweepSubject = "CLEAT.SWEEP."

// SweepDeadline returns the time within which a server sweeps that many bytes, unless the sweep waits for its budget.
func SweepDeadline(bytes int64) time.Duration {
	return 15*time.Minute + time.Duration(bytes>>20)*time.Second
}

// SweepRequest makes every replica of a bucket remove its purged values from the disk, outside the budget of sweeps. The
// client repeats it until all replicas are done.
type SweepRequest struct {
	Revision uint64        `json:"revision"`          // of the purge's marker
	Position SweepPosition `json:"position,omitzero"` // from the previous response, so that later purges do not prolong the wait
}

// SweepPosition is a place in a bucket's Raft log.
type SweepPosition struct {
	Group uint64 `json:"group"`
	Index uint64 `json:"index"`
}

// SweepResponse is the progress of a sweep. It is empty until the bucket has completed the purge.
type SweepResponse struct {
	Header
	Position SweepPosition  `json:"position,omitzero"`
	Replicas []ReplicaSweep `json:"replicas,omitempty"`
}

// ReplicaSweep is the progress of a sweep on one server.
type ReplicaSweep struct {
	Server       string `json:"server"`
	Done         bool   `json:"done"`
	WrittenBytes int64  `json:"written_bytes,omitempty"`
	MaxBytes     int64  `json:"max_bytes,omitempty"` // an estimate
	Delay        string `json:"delay,omitempty"`     // why it cannot continue now
}
