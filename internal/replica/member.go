package replica

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Member is what a leader knows of one member of its group.
type Member struct {
	ID      uint64
	Match   uint64 // its log is known to equal ours up to here
	Learner bool
	Active  bool   // heard of lately
	Snap    bool   // it is being sent a snapshot
	Silent  uint64 // ticks since it was last heard of

	due uint64 // the commit index of at least trailTicks ago; see Lag.Trails
}

// activeTicks is how long a member counts as active after it was last heard of.
const activeTicks = 5 * heartbeatTicks

// active reports whether a member that was last heard at the given tick counts as active.
func (r *Replica) active(heard uint64) bool { return heard != 0 && r.ticks-heard <= activeTicks }

// listMembers asks Raft; only a leader has an answer.
func (r *Replica) listMembers() []Member {
	if r.lead != r.cfg.ID {
		return nil
	}
	all := make([]Member, 0, len(r.conf.GetVoters()))
	r.raft.WithProgress(func(id uint64, typ raft.ProgressType, pr tracker.Progress) {
		at := r.ticks
		if id != r.cfg.ID {
			at = r.flow.to(id).heard
		}
		all = append(all, Member{
			ID: id, Match: pr.Match, Learner: typ == raft.ProgressTypeLearner,
			Active: r.active(at), Snap: pr.State == tracker.StateSnapshot,
			Silent: r.ticks - at, due: r.commits.older,
		})
	})
	slices.SortFunc(all, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// cutOff reports whether this member has been without the others for a while: a leader without a majority,
// any other without the leader. What a leader takes now would most likely be lost when another one is
// elected, and what is sent to a silent one most likely finds nobody.
func (r *Replica) cutOff(members []Member) bool {
	if r.lead != r.cfg.ID {
		return r.lead != 0 && r.ticks-r.candidate.heardLead > activeTicks
	}
	if len(members) == 0 || r.ticks-r.candidate.heardLead <= activeTicks {
		return false // Alone by design; or elected a moment ago, by a majority.
	}
	return !r.heardOfMajority(members, activeTicks)
}

// heardOfMajority reports whether messages of a majority came in during the last ticks.
func (r *Replica) heardOfMajority(members []Member, ticks uint64) bool {
	heard := func(voters []uint64) bool {
		n := 0
		for _, m := range members {
			if m.Silent <= ticks && slices.Contains(voters, m.ID) {
				n++
			}
		}
		return n > len(voters)/2
	}
	return heard(r.conf.GetVoters()) && (len(r.conf.GetVotersOutgoing()) == 0 || heard(r.conf.GetVotersOutgoing()))
}

// ProposeConf offers a membership change. Only a leader's is taken; whether it came about shows in
// Status.Conf. Owner only.
func (r *Replica) ProposeConf(cc *pb.ConfChangeV2) error {
	if r.failed != nil || r.lead != r.cfg.ID {
		return ErrNotLeader
	}
	defer r.rescue()
	err := r.raft.ProposeConfChange(cc)
	r.shard.mark(r)
	return err
}

// Transfer asks the leader to hand over to another voter. An outgoing voter is ignored, because it would step down
// again. Owner only.
func (r *Replica) Transfer(to uint64) {
	defer r.rescue()
	if r.failed == nil && r.lead == r.cfg.ID && slices.Contains(r.conf.GetVoters(), to) {
		r.raft.TransferLeader(to)
		r.shard.mark(r)
	}
}

// Claim asks the leader to hand over to this member. Owner only.
func (r *Replica) Claim() {
	defer r.rescue()
	if r.failed == nil && r.lead != 0 && r.lead != r.cfg.ID {
		r.raft.TransferLeader(r.cfg.ID)
		r.shard.mark(r)
	}
}
