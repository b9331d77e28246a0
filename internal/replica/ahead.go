package replica

import (
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

const (
	// aheadTicks is for how long the disk must have completed no write before entries are applied without it.
	aheadTicks = 2
	// aheadBytes bounds the entries that one call of applyAhead applies.
	aheadBytes = 4 << 20
)

// applyAhead applies committed entries that still wait for the local fsync. Raft would hold them back, and with them
// every read and lease renewal. They are durable on a majority of other members, so their results are final.
//
// A crash may then leave the state machine ahead of the log, as after a snapshot, and Shard.open resets the log. That
// must not lose a term or a membership, so only commands of the term that is already applied qualify. Raft delivers the
// entries again after the fsync, and apply skips them.
func (r *Replica) applyAhead(out *turnOutput) {
	if r.applied >= r.hard.Commit || r.appends == 0 || r.shard.diskStalled() < aheadTicks || r.outOfTime() {
		return
	}
	if !r.cfg.ApplyAhead || r.cfg.LogOnly || r.failed != nil || r.installing || r.appliedTerm != r.hard.Term || r.delivered == 0 {
		return
	}
	entries, err := r.log.Entries(r.applied+1, r.hard.Commit+1, aheadBytes)
	if err != nil {
		return // Raft will deliver them.
	}
	end := slices.IndexFunc(entries, func(e *pb.Entry) bool {
		return e.GetType() != pb.EntryNormal || len(e.GetData()) == 0 || e.GetTerm() != r.appliedTerm
	})
	if end >= 0 {
		entries = entries[:end]
	}
	applied := r.applySome(entries)
	if applied > 0 && r.failed == nil {
		out.applied = append(out.applied, r)
	}
}

// durable returns the index up to which this member no longer needs its log: the state machine has made those entries
// durable, and Raft will not read them again.
func (r *Replica) durable() uint64 {
	index := r.cfg.Machine.Durable().Index
	if r.delivered != 0 {
		index = min(index, r.delivered)
	}
	return index
}
