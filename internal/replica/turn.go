package replica

import (
	"cmp"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// A shard serves all of its groups between any two turns, so each replica applies entries only for a short time per turn.
// The remaining entries are its backlog. The clock decides when an entry is applied, never what it does. See ADR 54.

const (
	// applyTimeDefault is the time after which a replica starts no further entry in the same turn.
	applyTimeDefault = 2 * time.Millisecond

	// turnsSkippedMax bounds how many turns in a row a slow replica applies nothing. Each turn visits every replica with a
	// backlog, so the cost would otherwise grow with the square of their number.
	turnsSkippedMax = 7

	// postponedMax is more than the appends that a leader has in flight. Further ones are dropped, which Raft tolerates.
	postponedMax = 1024
)

// shareTurn decides which replicas may apply entries in this turn. A replica is slow if it ran out of time when it last
// applied entries. Of the slow replicas, only the one that has waited longest may apply; the other replicas always may.
// Without this limit, every turn would include a long entry from each slow replica, and a request takes several turns.
func (s *Shard) shareTurn() {
	var next *Replica
	for _, r := range s.dirty {
		if r.slow && (next == nil || r.skipped > next.skipped) {
			next = r
		}
	}
	for _, r := range s.dirty {
		r.applyTime = 0
		r.skipped++
		if !r.slow || r == next || r.skipped > turnsSkippedMax {
			r.skipped = 0
		}
	}
}

// outOfTime reports whether the replica has used up its share of the current turn.
func (r *Replica) outOfTime() bool {
	return r.skipped > 0 || r.applyTime >= cmp.Or(r.cfg.ApplyTime, applyTimeDefault)
}

// applySome applies entries until the replica is out of time or fails, and returns how many it has applied.
func (r *Replica) applySome(entries []*pb.Entry) (n int) {
	for ; n < len(entries) && !r.outOfTime(); n++ {
		began := r.shard.clock()
		if err := r.apply(entries[n]); err != nil {
			r.Fail(err)
			break
		}
		r.applyTime += max(r.shard.clock()-began, time.Nanosecond)
		r.slow = r.outOfTime()
	}
	return n
}

// reportApplied removes the first n entries of the oldest MsgStorageApply, and reports them to Raft. Raft must learn of a
// part too, because it reads the log from its own applied index on, and the log is compacted up to ours.
func (r *Replica) reportApplied(n int) {
	m := r.applies[0]
	done := m.GetResponses()[0] // the MsgStorageApplyResp
	done.Entries, m.Entries = m.Entries[:n], m.Entries[n:]
	if len(m.Entries) == 0 {
		r.applies = slices.Delete(r.applies, 0, 1)
	}
	r.step(done)
}

// postpone holds back an append while the replica has a backlog, and reports whether it did. Otherwise followers that
// apply more slowly than their leader would keep acknowledging entries, and fall behind without a bound.
func (r *Replica) postpone(m *pb.Message) bool {
	if len(r.applies) == 0 || m.GetType() != pb.MsgApp || r.failed != nil {
		return false
	}
	switch n := len(r.postponed); {
	case n > 0 && r.postponed[n-1].GetIndex() == m.GetIndex():
		r.postponed[n-1] = m // A leader repeats its probe after every heartbeat.
	case n < postponedMax:
		r.postponed = append(r.postponed, m)
	}
	return true
}

// receivePostponed handles the postponed appends once the backlog is applied.
func (s *Shard) receivePostponed(r *Replica) {
	if len(r.applies) > 0 {
		return
	}
	for _, m := range r.postponed {
		s.receive(r, m)
	}
	r.postponed = nil
}
