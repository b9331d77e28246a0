package cluster

import (
	"github.com/cleatkv/cleat/internal/storage"
)

// A checkpoint of a file engine costs about four fsyncs, no matter how little data it saves. Each server therefore
// limits its rate of small checkpoints (ADR 35). While a stream waits for its checkpoint, its changes remain durable in
// the Raft log.
const (
	// smallCheckpointBytes is the amount of unsaved data below which a checkpoint counts as small and is rate-limited.
	smallCheckpointBytes = 256 << 10

	// Under load, one small checkpoint is allowed for every logBytesPerCheckpoint bytes written to the Raft log. The
	// log cannot be truncated while a stream waits for its checkpoint, and a longer log takes longer to replay after a
	// crash. At this rate, each waiting stream adds at most logBytesPerCheckpoint to the retained log.
	logBytesPerCheckpoint = 64 << 10

	// Each maintenance round allows at least this many small checkpoints: busyCheckpoints if the Raft log was written
	// since the last round, and idleCheckpoints otherwise.
	busyCheckpoints = 8
	idleCheckpoints = 128
)

// checkpointQueue holds the streams that are waiting to checkpoint a small amount of data, oldest first. Such
// checkpoints are rate-limited. The maintenance loop owns the queue.
type checkpointQueue struct {
	waiting  []*Stream
	admitted int   // checkpoints in this round that did not have to wait
	logBytes int64 // written to the log by the previous round
}

// mayWait reports whether an engine's checkpoint can be postponed. A checkpoint that is large, frees disk space or
// erases messages cannot be postponed.
func mayWait(e storage.Engine) bool {
	p, ok := e.(storage.Postponer)
	return ok && e.Dirty() < smallCheckpointBytes && p.MayPostpone()
}

// admit reports whether a small checkpoint may run without being queued.
func (q *checkpointQueue) admit() bool {
	if len(q.waiting) > 0 || q.admitted == busyCheckpoints {
		return false
	}
	q.admitted++
	return true
}

// take ends a maintenance round. It dequeues and returns the streams that may checkpoint now. logBytes is the total
// number of bytes written to the Raft log.
func (q *checkpointQueue) take(logBytes int64) []*Stream {
	n := idleCheckpoints
	if written := logBytes - q.logBytes; written > 0 {
		n = max(busyCheckpoints, int(written/logBytesPerCheckpoint))
	}
	n, q.admitted = min(n-q.admitted, len(q.waiting)), 0
	turn := q.waiting[:n:n]
	q.waiting, q.logBytes = q.waiting[n:], logBytes
	if len(q.waiting) == 0 {
		q.waiting = nil // The array would keep deleted streams alive.
	}
	return turn
}
