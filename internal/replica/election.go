package replica

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// candidate is this member's part in elections: when it campaigns without waiting for a timeout, and when it gives the lead away.
type candidate struct {
	r          *Replica
	heardLead  uint64 // tick at which the leader was last heard of, or began to lead
	campaignAt uint64 // campaign at this tick; 0: do not
	led        bool   // some leader was seen since the replica was opened
	slowTicks  int    // how much this leader's disk holds the others up, see considerTransfer
	transfers  uint64 // how often it has tried to hand over for that

	// Raft does not campaign while a committed membership change is unapplied. deferred is the MsgTimeoutNow or MsgHup
	// that resumeCampaign repeats, in deferredTerm only.
	deferred     *pb.Message
	deferredTerm uint64
}

// PeerGone records that the process of a member is certainly gone. If it led, the group need not
// wait for a timeout: a quorum of followers that forgets its leader elects another one in one
// round trip. Owner only.
func (c *candidate) PeerGone(member uint64) {
	// Raft is asked because r.lead is as of the last turn, and a successor may have been heard in this one.
	if c.r.failed != nil || member == 0 || c.r.raft.BasicStatus().Lead != member {
		return
	}
	if err := c.r.raft.ForgetLeader(); err == nil {
		c.r.lead = c.r.raft.BasicStatus().Lead // At once, or a tick in this turn would call the campaign off.
		c.campaignAt = c.r.ticks + 1 + campaignStagger*c.rank(member)
		c.r.shard.mark(c.r)
	}
}

// forgetRemovedLeader spares the group a timeout after its leader has committed its own removal: Raft has it step down in silence.
// A membership from before the leader's term says nothing of that, since the leader may have joined later.
func (c *candidate) forgetRemovedLeader() {
	r := c.r
	if r.cfg.LogOnly || slices.Contains(r.conf.GetVoters(), r.lead) || len(r.conf.GetVotersOutgoing()) > 0 {
		return
	}
	if r.appliedTerm == r.raft.BasicStatus().GetTerm() {
		c.PeerGone(r.lead)
	}
}

// deferCampaign keeps a request to campaign that Raft may have dropped because of an unapplied membership change.
func (c *candidate) deferCampaign(m *pb.Message) {
	b := c.r.raft.BasicStatus()
	stale := m.GetType() == pb.MsgTimeoutNow && m.GetTerm() != b.GetTerm()
	if b.RaftState == raft.StateFollower && b.Applied < b.GetCommit() && !stale && !c.r.cfg.LogOnly {
		c.deferred, c.deferredTerm = m, b.GetTerm()
	}
}

// resumeCampaign repeats the deferred request once all committed entries are applied. To Raft it is a delayed message.
func (c *candidate) resumeCampaign() {
	if c.deferred == nil || c.r.failed != nil {
		return
	}
	b := c.r.raft.BasicStatus()
	if b.GetTerm() == c.deferredTerm && b.Applied < b.GetCommit() {
		return
	}
	m := c.deferred
	c.deferred = nil
	switch {
	case b.GetTerm() != c.deferredTerm || b.RaftState != raft.StateFollower:
	case m.GetType() == pb.MsgTimeoutNow:
		c.r.step(m)
	case b.Lead == 0:
		c.campaign()
	}
}

// campaign starts an election now, or as soon as Raft allows it.
func (c *candidate) campaign() {
	if err := c.r.raft.Campaign(); err != nil {
		c.r.cfg.logger().Debug("Failed to campaign", "error", err)
	}
	c.deferCampaign(&pb.Message{Type: pb.MsgHup.Enum()})
}

// campaignStagger is by how many ticks the members campaign one after another when their leader died:
// all at once they would split the votes, and wait for a timeout after all.
const campaignStagger = 3

// openedDelay is how long a member that was opened waits for a leader to be heard of before it campaigns, in
// ticks. All members may have been restarted together, and then none would be heard of before an
// election timeout. A leader that lives is not disturbed: its followers refuse the pre-vote.
const openedDelay = 3

// rank is the place of this member among the voters that remain without another one.
func (c *candidate) rank(without uint64) (n uint64) {
	for _, id := range c.r.conf.GetVoters() {
		if id != without && id < c.r.cfg.ID {
			n++
		}
	}
	return n
}

// slot is when this member's turn to campaign comes, in ticks. The groups of a server begin with different
// members, so that their leaders are spread.
func (c *candidate) slot() uint64 {
	n := uint64(len(c.r.conf.GetVoters()))
	return (c.rank(0) + uint64(c.r.cfg.Group)) % max(n, 1) * campaignStagger
}

// Campaign has an early member campaign now, if no leader has been seen yet: a tick is long. It may be called again and
// again. A leader that lives is not disturbed: its followers refuse the pre-vote. Owner only.
func (c *candidate) Campaign() {
	defer c.r.rescue()
	if !c.r.Status().Early || c.r.failed != nil || c.led || c.r.lead != 0 || !slices.Contains(c.r.conf.GetVoters(), c.r.cfg.ID) {
		return
	}
	c.campaign()
	c.r.shard.mark(c.r)
}

// campaignFirst lets the first member of a new group, one that was just opened, and one that saw its leader
// die, campaign without waiting for a timeout.
func (c *candidate) campaignFirst() {
	if c.r.lead != 0 {
		c.campaignAt, c.led = 0, true
	}
	fresh := c.r.cfg.First && c.r.applied == GenesisIndex
	due := c.campaignAt != 0 && c.r.ticks >= c.campaignAt
	if (!fresh && !due) || c.r.lead != 0 || !slices.Contains(c.r.conf.GetVoters(), c.r.cfg.ID) {
		return
	}
	c.campaignAt = 0
	if due && !c.led && c.r.ticks < 2*electionTicks { // The others may not have been there yet.
		c.campaignAt = c.r.ticks + campaignStagger*uint64(len(c.r.conf.GetVoters()))
	}
	c.campaign()
}

// campaignInstead campaigns instead of a member that wants to and cannot be elected, since it lacks entries that this one
// has: so the member that would be elected need not wait for its turn.
func (c *candidate) campaignInstead(m *pb.Message) {
	leaderless := c.r.lead == 0 || c.r.lead != c.r.cfg.ID && c.r.ticks-c.heardLead > electionTicks
	if m.GetType() != pb.MsgPreVote || !leaderless || c.r.failed != nil || c.r.cfg.LogOnly || !slices.Contains(c.r.conf.GetVoters(), c.r.cfg.ID) {
		return
	}
	last, err := c.r.log.LastIndex()
	if err != nil {
		return
	}
	term, err := c.r.log.Term(last)
	if err != nil || m.GetLogTerm() > term || m.GetLogTerm() == term && m.GetIndex() >= last {
		return
	}
	c.campaign()
}

// leaveIfCutOff is for a leader that hears of no majority any more, but may still be heard: as long as it
// is, nobody else campaigns. It asks one member after the other to. Raft itself would make it step
// down only when it has looked twice, and let the others wait for a timeout after that.
func (c *candidate) leaveIfCutOff() {
	if c.r.lead != c.r.cfg.ID || c.r.ticks-c.heardLead <= electionTicks || c.r.ticks%heartbeatTicks != 0 {
		return
	}
	members := c.r.listMembers()
	if len(members) < 2 || c.r.heardOfMajority(members, electionTicks) {
		return
	}
	// The one with the longest log first: only who has all that is committed is elected.
	slices.SortStableFunc(members, func(a, b Member) int { return cmp.Compare(b.Match, a.Match) })
	members = slices.DeleteFunc(members, func(m Member) bool { return m.ID == c.r.cfg.ID || m.Learner })
	if len(members) == 0 {
		return
	}
	to := members[c.r.ticks/heartbeatTicks%uint64(len(members))].ID
	m := &pb.Message{Type: pb.MsgTimeoutNow.Enum(), From: &c.r.cfg.ID, To: &to, Term: new(c.r.term)}
	c.r.shard.out.messages = append(c.r.shard.out.messages, Outgoing{From: c.r, Message: m})
}
