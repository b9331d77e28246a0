package replica

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/wal"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// install begins to put the snapshot of m into the machine. The order is:
// machine first, atomically and durably, then the log's reset, then the responses. If a crash falls between, the machine is ahead of the log and open redoes the
// reset.
func (r *Replica) install(m *pb.Message) {
	r.installing = true
	r.localReads.Store(false)
	r.readLeaseHolder.dropLease()
	r.shard.env.Install(r, m.GetSnapshot().GetData(), func(err error) {
		r.shard.push(event{kind: evInstalled, r: r, message: m, err: err})
	})
}

// installed goes on when the state is in the machine.
func (r *Replica) installed(m *pb.Message, err error, out *turnOutput) {
	at, want := r.cfg.Machine.Applied(), m.GetSnapshot().GetMetadata()
	switch {
	case err != nil:
		r.Fail(fmt.Errorf("install snapshot of %s: %w", r.cfg.Name, err))
		return
	case at.Index != want.GetIndex() || at.Term != want.GetTerm():
		r.Fail(fmt.Errorf("install snapshot of %s: the snapshot is at %d/%d, but %d/%d was announced",
			r.cfg.Name, at.Term, at.Index, want.GetTerm(), want.GetIndex()))
		return
	}
	r.applied, r.appliedTerm, r.delivered = at.Index, at.Term, 0
	r.inflight.refuseSkipped(r.applied)
	r.setConf(want.GetConfState())
	r.readLeaseHolder.noteApplied()
	r.installing = false
	r.write(m, &wal.Position{Index: at.Index, Term: at.Term}, out)
	waiting := r.behind
	r.behind = nil
	for _, m := range waiting {
		r.submit(m, out)
	}
	out.applied = append(out.applied, r)
}

// Installing reports whether a snapshot is on its way into the machine, or may be about to be: Raft has something that was not looked at yet. Owner only.
func (r *Replica) Installing() bool { return r.failed == nil && (r.installing || r.raft.HasReady()) }

// ReportSnapshot tells Raft how the sending of a snapshot to a member ended. It must be called once
// for each MsgSnap that was handed to Env.Send, or the member is never sent anything again. Owner
// only.
func (r *Replica) ReportSnapshot(member uint64, ok bool) {
	if r.failed != nil {
		return
	}
	r.retention.snapshotEnded(member, ok)
	status := raft.SnapshotFailure
	if ok {
		status = raft.SnapshotFinish
	}
	r.raft.ReportSnapshot(member, status)
	r.shard.mark(r)
}
