package replica

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/wal"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// A change of members takes effect in a member when that executes it, not when it is written to the log. What keeps
// two majorities from forming that do not overlap is this:
//
// Invariant: a member whose log has a change of members knows that the change before it is committed, after a restart
// too, and therefore acts by that one at least.
//
// A leader proposes a change only after it has executed the one before, so the message that brings the change says
// that the former one is committed. The member has to keep both in one write: write (ready.go) adds the commit index
// to the next entries if Raft had moved it alone.
//
// That much keeps histories from forking. But after the last change nothing needs to follow: all members may be
// restarted, and come back to the membership before it, which asks for the votes of members that were removed. So a
// change counts as done, and removed members may go, only when an entry is committed that was proposed after the
// change was executed: it stands in the logs of a majority, together with the commit index of the change.

// noteConf is called when a change of members was executed.
func (r *Replica) noteConf() {
	last, err := r.log.LastIndex()
	if err != nil {
		last = r.applied
	}
	r.confAt = wal.Position{Index: last, Term: r.raft.BasicStatus().GetTerm()}
}

// removed reports whether this member has applied the change that removes it. A joining member has no membership yet.
func removed(c *pb.ConfState, id uint64) bool {
	return len(c.GetVoters()) > 0 && !slices.Contains(c.GetVoters(), id) && !slices.Contains(c.GetVotersOutgoing(), id) &&
		!slices.Contains(c.GetLearners(), id)
}

// Removed reports whether this member has applied its own removal since it was opened. Unlike Status it is already true
// when the pending reads fail. Any goroutine.
func (r *Replica) Removed() bool { return r.ousted.Load() }

// confKept reports whether an entry is committed that this leader has proposed since the membership in force is that.
// It has executed an entry of its term.
func (r *Replica) confKept() bool {
	return r.term != r.confAt.Term || r.applied > r.confAt.Index || planted.ChangeNotKept.On()
}

// KeepConf has the membership in force kept: see Status.ConfKept. Only a leader's call has an effect. Owner only.
func (r *Replica) KeepConf() {
	if r.failed != nil || r.lead != r.cfg.ID || r.confKept() {
		return
	}
	if err := r.proposeEmpty(); err != nil {
		r.cfg.logger().Debug("Failed to propose the entry that makes a membership change durable", "error", err)
	}
}

// proposeEmpty proposes an entry without commands.
func (r *Replica) proposeEmpty() error {
	if r.failed != nil {
		return ErrStopped
	}
	defer r.rescue()
	err := r.raft.Step(&pb.Message{Type: pb.MsgProp.Enum(), From: &r.cfg.ID, To: &r.cfg.ID, Entries: []*pb.Entry{{}}})
	r.shard.mark(r)
	return err
}

// awaitsRemoval reports whether a leader's log may hold the entry that removes it. No leader begins such a change, but one can be
// elected in the midst of it. It steps down at that entry and hears of nothing after it, so it must propose no command there.
func awaitsRemoval(r *Replica) bool {
	if slices.Contains(r.conf.GetVoters(), r.cfg.ID) {
		return false
	}
	last, err := r.log.LastIndex()
	return err != nil || last > r.applied || r.appends > 0 || r.raft.HasReady()
}

// A member that was removed may be the only one that knows it, and have the longest log: its leader sent it the last
// entries and died before it had written them itself. That leader comes back to the membership before, in which it needs
// the other's vote, does not get it, and nobody else may campaign. So who does not vote any more answers a candidate with
// how far it has executed the log: a member that has the same entry knows then that it is committed, and with it the change.

const committedContext = 'c'

// tellCommitted answers a candidate, if this member is none of the voters it knows of.
func (r *Replica) tellCommitted(m *pb.Message) {
	if t := m.GetType(); t != pb.MsgPreVote && t != pb.MsgVote {
		return
	}
	if r.failed != nil || r.cfg.LogOnly || r.applied == 0 || slices.Contains(r.conf.GetVoters(), r.cfg.ID) || len(r.conf.GetVotersOutgoing()) > 0 {
		return
	}
	ctx := binary.LittleEndian.AppendUint64([]byte{committedContext}, r.applied)
	ctx = binary.LittleEndian.AppendUint64(ctx, r.appliedTerm)
	// To servers that do not know of it this is an answer to a heartbeat that nobody sent, of which Raft makes nothing.
	answer := &pb.Message{Type: pb.MsgHeartbeatResp.Enum(), From: &r.cfg.ID, To: new(m.GetFrom()), Term: new(r.term), Context: ctx}
	r.shard.out.messages = append(r.shard.out.messages, Outgoing{From: r, Message: answer})
}

// committedOf reads such an answer.
func committedOf(m *pb.Message) (at wal.Position, ok bool) {
	c := m.GetContext()
	if m.GetType() != pb.MsgHeartbeatResp || len(c) != 17 || c[0] != committedContext {
		return at, false
	}
	return wal.Position{Index: binary.LittleEndian.Uint64(c[1:]), Term: binary.LittleEndian.Uint64(c[9:])}, true
}

// learnCommitted records another member's report that an entry is committed.
func (r *Replica) learnCommitted(from uint64, at wal.Position) {
	b := r.raft.BasicStatus()
	if r.failed != nil || r.cfg.LogOnly || r.installing || b.Lead != 0 || at.Index <= b.GetCommit() {
		return // A leader knows, or tells.
	}
	if term, err := r.cfg.Log.Term(r.cfg.Group, at.Index); err != nil || term != at.Term {
		return
	}
	defer r.rescue()
	// Raft takes a commit index from leaders only: for a moment the other member is one.
	beat := &pb.Message{Type: pb.MsgHeartbeat.Enum(), From: &from, To: &r.cfg.ID, Term: new(b.GetTerm()), Commit: new(at.Index)}
	if err := errors.Join(r.raft.Step(beat), r.raft.ForgetLeader()); err != nil {
		r.cfg.logger().Debug("Failed to advance the commit index", "error", err)
	}
	if b.RaftState != raft.StateFollower {
		r.candidate.campaign() // The heartbeat has ended a campaign, for which others may have deposed their leader.
	}
}
