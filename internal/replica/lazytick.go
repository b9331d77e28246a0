package replica

import (
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// lazyTicksMax is how many ticks a replica may skip after a round. The next heartbeat follows within silentTicks of that
// round, which is the silence that a quiesced group tolerates too.
const lazyTicksMax = silentTicks - heartbeatTicks

// lazyTicks spares Raft the ticks that follow a completed round, on a shard with many active groups. A group that is
// written a few times per second is too busy to quiesce, but its rounds already show that all members are alive.
//
// A leader drops those ticks, which postpones its next heartbeat. A follower makes up for them if the leader stays
// silent, so its election timeout is unchanged.
type lazyTicks struct {
	until uint64 // the last tick that may be skipped; each turn of the replica sets it
	reset uint64 // the tick at which the leader last reset this follower's election timer
	owed  int    // ticks skipped since then
	stale bool   // the leader has skipped a refresh of Status.Members
}

// noteTimerReset is called for each message that Raft has handled.
func (r *Replica) noteTimerReset(m *pb.Message) {
	if t := m.GetType(); (t == pb.MsgApp || t == pb.MsgHeartbeat) && m.GetTerm() >= r.term {
		r.lazy.reset, r.lazy.owed = r.ticks, 0
	}
}

// planTicks decides at the end of a turn which ticks may be skipped, while the replica's state is in the CPU cache.
func (r *Replica) planTicks() {
	r.lazy.until = 0
	if loaded := len(r.shard.ticking) > tickingCheap || r.cfg.DelayFrom < 0; !loaded || r.needsTicks() {
		return
	}
	if r.lead != r.cfg.ID {
		r.lazy.until = r.lazy.reset + lazyTicksMax
		return
	}
	sent := r.ticks
	for _, id := range r.conf.GetVoters() {
		if id == r.cfg.ID {
			continue
		}
		p := r.flow.to(id)
		if r.flow.acked(p) != r.applied {
			return
		}
		sent = min(sent, p.probeTick)
	}
	r.lazy.until = sent + lazyTicksMax
	r.membersDue, r.lazy.stale = r.membersDue || r.lazy.stale, false
}

// needsTicks reports whether a write, an election or a membership change depends on the replica's timers.
func (r *Replica) needsTicks() bool {
	c, voters := &r.candidate, r.conf.GetVoters()
	return r.inflight.bytes > 0 || r.quiescence.offering || !c.led || c.campaignAt != 0 || c.slowTicks > 0 ||
		len(voters) < 2 || !slices.Contains(voters, r.lead) || len(r.conf.GetLearners())+len(r.conf.GetVotersOutgoing()) > 0
}

// skipTick advances the replica's clock without Raft's if it can, and reports whether it did. Reads are checked here,
// because they can start outside a turn.
func (r *Replica) skipTick() bool {
	q := &r.reads
	if r.dirty || r.held || r.ticks >= r.lazy.until || len(q.asked)+len(q.waiting)+len(q.known)+len(q.early) > 0 ||
		r.readLeaseHolder.lease.Load() != nil || r.grantor.active() {
		return false
	}
	r.ticks++
	r.guard.tickGuard()
	if r.lead == r.cfg.ID {
		r.lazy.stale = true
	} else {
		r.lazy.owed++
	}
	return true
}

// tickRaft advances Raft's clock by one tick, and by those that a follower has skipped.
func (r *Replica) tickRaft() {
	for range 1 + r.lazy.owed {
		r.raft.Tick()
	}
	r.lazy.owed = 0
}
