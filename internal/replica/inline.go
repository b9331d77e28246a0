package replica

import (
	"fmt"
	"runtime/debug"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// Confirming a read takes three steps on two servers: request, response and release. Each step is a few microseconds of
// work, and waking the shard's goroutine for it costs several times that. The goroutine that brings such an event
// therefore handles it inline if the shard is idle. It holds Shard.turn meanwhile, which gives it exclusive use of the
// shard's replicas.
//
// That goroutine reads a connection, which other groups may share, so it must not wait for a state machine or a disk.
// An inline turn therefore never proposes, and takes only events that can neither commit an entry nor change a role.
// Every other event is queued. See docs/dev/adr/0019-fewer-wake-ups.md.

// inlineMessagesMax is the most messages that a connection's goroutine handles itself. A larger batch goes to the
// shard's goroutine, because it justifies the cost of a wake-up.
const inlineMessagesMax = 8

// enter lets the calling goroutine do the shard's work, and reports whether it may. If so, the caller must unlock
// s.turn. enter fails if the shard is busy or has queued events to handle first, which keeps a peer's messages in
// order.
func (s *Shard) enter() bool {
	if !s.turn.TryLock() {
		return false
	}
	if s.scheduleLate == nil || !s.inbox.idle() {
		s.turn.Unlock()
		return false
	}
	s.now = s.clock()
	return true
}

// receiveInline handles a batch of messages if all of them only confirm reads, and reports whether it did.
func (s *Shard) receiveInline(all []Incoming) bool {
	if len(all) > inlineMessagesMax || slices.ContainsFunc(all, func(in Incoming) bool { return !isReadMessage(in.Message) }) || !s.enter() {
		return false
	}
	defer s.turn.Unlock()
	for _, in := range all {
		if !in.To.steady() || !in.To.confirmsOnly(in.Message) || !in.To.reads.allBrief() {
			return false
		}
	}
	for _, in := range all {
		s.receive(in.To, in.Message)
	}
	for _, r := range s.dirty {
		r.collect(&s.out) // Completes rounds, so that settle can start the next ones.
	}
	s.settle()
	s.noteLate()
	return true
}

// readInline queues a read on the caller's goroutine, without waking the shard, and reports whether it could. It also
// starts the next round of read confirmations if that may start now. It runs no callback, so the caller may hold locks.
func (s *Shard) readInline(r *Replica, read Read) bool {
	if !s.enter() {
		return false
	}
	defer s.turn.Unlock()
	defer s.forwardPanic()
	if !r.steady() || s.crowded() && r.reads.pipeline.admit(s.now, len(r.reads.asked)) == admitNow {
		return false // Under load, Run first lets other connections add their reads to a new round.
	}
	r.quiescence.busy = r.ticks
	r.reads.addRead(read)
	r.reads.askReads()
	r.collect(&s.out)
	s.flush()
	s.noteLate()
	return true
}

// forwardPanic raises a panic again on the shard's goroutine. A client's goroutine would recover from it, but a broken
// invariant in Raft must stop the server.
func (s *Shard) forwardPanic() {
	if p := recover(); p != nil {
		report := fmt.Sprintf("replica: %v\n%s", p, debug.Stack())
		s.inbox.add(event{kind: evCall, call: func() { panic(report) }})
	}
}

// steady reports whether a replica is an awake voter with an established leader and other voters, so that a read
// changes nothing but its read queue. Replicas with read leases are excluded, because they rarely confirm reads.
func (r *Replica) steady() bool {
	st := r.status.Load()
	switch {
	case r.failed != nil, r.cfg.LogOnly, r.installing, r.guard.diskRestored.Load(), r.guard.conflict.Term == r.term:
		return false
	case r.quiescence.quiesced, r.quiescence.offering, r.readLeaseHolder.revision != 0, r.grantor.active():
		return false
	case len(r.applies) > 0, r.raft.HasReady():
		return false
	}
	voters := r.conf.GetVoters()
	return r.lead != 0 && r.appliedTerm == r.term && st.Term == r.term && len(voters) > 1 && slices.Contains(voters, r.cfg.ID)
}

// isReadMessage reports whether a message is a ReadIndex request or response, or a heartbeat or heartbeat response that
// confirms reads.
func isReadMessage(m *pb.Message) bool {
	switch m.GetType() {
	case pb.MsgHeartbeat, pb.MsgHeartbeatResp:
		return roundOf(m) != 0
	case pb.MsgReadIndex, pb.MsgReadIndexResp:
		return len(m.GetEntries()) == 1 && len(m.GetEntries()[0].GetData()) == readContextBytes
	}
	return false
}

// confirmsOnly reports whether a ReadIndex message or heartbeat does nothing but confirm reads, so that handling it
// neither commits an entry nor reads the log. The replica must be steady; see that function.
func (r *Replica) confirmsOnly(m *pb.Message) bool {
	committed, leads := r.status.Load().Committed, r.lead == r.cfg.ID
	switch m.GetType() {
	case pb.MsgReadIndex: // It carries no term.
		return leads
	case pb.MsgHeartbeatResp: // Raft reads the log for a member that lags.
		return leads && m.GetTerm() == r.term && r.flow.acked(r.flow.to(m.GetFrom())) >= committed
	}
	return m.GetFrom() == r.lead && m.GetTerm() == r.term && m.GetCommit() <= committed
}
