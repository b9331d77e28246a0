package replica

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// candidate decides when this member campaigns without waiting for a timeout, and when it transfers leadership.
type candidate struct {
	r          *Replica
	heardLead  uint64 // tick of the last message from the leader, or at which this member became leader
	campaignAt uint64 // campaign at this tick; 0 means never
	led        bool   // a leader has been seen since the replica was opened
	slowTicks  int    // how long this leader's disk has delayed the group; see considerTransfer
	transfers  uint64 // leadership transfers attempted for that reason

	gone         uint64      // the leader whose loss has set campaignAt, or 0
	heardOnShard uint64      // heardLead in ticks of the shard, which continue while the group is quiesced
	earlyPreVote *pb.Message // see keepPreVote

	// Raft does not campaign while a committed membership change is unapplied. deferred is the MsgTimeoutNow or MsgHup
	// that Raft ignored for that reason. resumeCampaign repeats it, but only while the term is still deferredTerm.
	deferred     *pb.Message
	deferredTerm uint64
}

// PeerGone records that a member's process is dead or its host has vanished. If that member was the leader, the followers
// forget it and elect another without waiting for a timeout. Only the goroutine that owns the replica may call it.
func (c *candidate) PeerGone(member uint64) {
	// Ask Raft for the leader instead of reading r.lead, which is stale if a new leader appeared earlier in this
	// iteration of the shard's loop.
	if c.r.failed != nil || member == 0 || c.r.raft.BasicStatus().Lead != member {
		return
	}
	if err := c.r.raft.ForgetLeader(); err == nil {
		c.r.lead = c.r.raft.BasicStatus().Lead // Update now, or a tick in this turn would cancel the campaign.
		c.gone, c.campaignAt = member, c.r.ticks+1+campaignStagger*c.ahead(member)
		c.r.shard.mark(c.r)
	}
}

// forgetRemovedLeader starts an election when the leader has committed its own removal. Raft makes such a leader step
// down silently, so the followers would otherwise wait for an election timeout. It acts only if this member has applied
// an entry of the leader's term, because an older membership may lack the leader simply because the leader joined
// later.
func (c *candidate) forgetRemovedLeader() {
	r := c.r
	if r.cfg.LogOnly || slices.Contains(r.conf.GetVoters(), r.lead) || len(r.conf.GetVotersOutgoing()) > 0 {
		return
	}
	if r.appliedTerm == r.raft.BasicStatus().GetTerm() {
		c.PeerGone(r.lead)
	}
}

// deferCampaign saves a request to campaign, so that resumeCampaign can repeat it. Raft drops such a request while a
// committed membership change is unapplied.
func (c *candidate) deferCampaign(m *pb.Message) {
	b := c.r.raft.BasicStatus()
	stale := m.GetType() == pb.MsgTimeoutNow && m.GetTerm() != b.GetTerm()
	if b.RaftState == raft.StateFollower && b.Applied < b.GetCommit() && !stale && !c.r.cfg.LogOnly {
		c.deferred, c.deferredTerm = m, b.GetTerm()
	}
}

// resumeCampaign repeats the request to campaign that deferCampaign saved, once all committed entries are applied. Raft
// sees it as a message that arrived late.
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

// campaignStagger is the number of ticks between the members' campaigns after their leader died. Simultaneous campaigns
// would split the vote and cost a timeout.
const campaignStagger = 3

// openedDelay is how many ticks a newly opened member waits for a leader before it campaigns. If all members restarted
// together, there would be no leader until the election timeout. A live leader is not disrupted, because its followers
// reject the pre-vote.
const openedDelay = 3

// rank returns the number of voters whose id is lower than this member's.
func (c *candidate) rank() (n uint64) {
	for _, id := range c.r.conf.GetVoters() {
		if id < c.r.cfg.ID {
			n++
		}
	}
	return n
}

// ahead returns the number of voters that campaign before this member after the loss of a leader. It leaves out the
// given ones, and those whose servers are silent.
func (c *candidate) ahead(without ...uint64) (n uint64) {
	for _, id := range c.r.conf.GetVoters() {
		if id < c.r.cfg.ID && !slices.Contains(without, id) && c.silence(id) <= silentTicks {
			n++
		}
	}
	return n
}

// slot returns how many ticks this member waits before it campaigns. Voters campaign one after another, and their order
// is rotated by group id to spread leaders across servers.
func (c *candidate) slot() uint64 {
	n := uint64(len(c.r.conf.GetVoters()))
	return (c.rank() + uint64(c.r.cfg.Group)) % max(n, 1) * campaignStagger
}

// Campaign starts an election without waiting for a tick, if this member is the preferred first leader (Status.Early)
// and has not seen a leader yet. It may be called repeatedly. A live leader is not disrupted, because its followers
// reject the pre-vote. Only the goroutine that owns the replica may call it.
func (c *candidate) Campaign() {
	defer c.r.rescue()
	if !c.r.Status().Early || c.r.failed != nil || c.led || c.r.lead != 0 || !slices.Contains(c.r.conf.GetVoters(), c.r.cfg.ID) {
		return
	}
	if !c.awaitsVotes() {
		c.campaign()
		c.r.shard.mark(c.r)
	}
}

// awaitsVotes reports whether this member has won a pre-vote and is waiting for votes. A new campaign would discard
// those votes. If campaigns were repeated faster than votes can arrive, the group would never elect a leader.
func (c *candidate) awaitsVotes() bool {
	return c.r.raft.BasicStatus().RaftState == raft.StateCandidate
}

// campaignFirst starts an election before the election timeout in three cases: this member is the preferred first
// leader of a new group, it has just been opened, or its leader is known to be dead.
func (c *candidate) campaignFirst() {
	if c.r.lead != 0 {
		c.campaignAt, c.gone, c.led = 0, 0, true
	}
	fresh := c.r.cfg.First && c.r.applied == GenesisIndex && !c.awaitsVotes()
	due := c.campaignAt != 0 && c.r.ticks >= c.campaignAt
	if (!fresh && !due) || c.r.lead != 0 || !slices.Contains(c.r.conf.GetVoters(), c.r.cfg.ID) {
		return
	}
	c.campaignAt = 0
	if due && !c.led && c.r.ticks < 2*electionTicks { // The other members may not be open yet.
		c.campaignAt = c.r.ticks + campaignStagger*uint64(len(c.r.conf.GetVoters()))
	}
	c.campaign()
}

// campaignInstead starts an election in response to a pre-vote request from a member whose log is too short to win.
// This member's log is more recent, so it campaigns now instead of waiting for its own staggered start. Among
// five, several members may have a more recent log and would split the vote, so they keep their order, a tick apart.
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
	if n := c.ahead(c.gone, m.GetFrom()); n > 0 && c.gone != 0 && c.campaignAt != 0 {
		c.campaignAt = min(c.campaignAt, c.r.ticks+1+n)
		return
	}
	c.campaign()
}

// leaveIfCutOff handles a one-way partition: the leader receives nothing from a majority, but its heartbeats may still
// arrive and keep the followers from campaigning. The leader asks each member in turn to campaign. Without this, the
// leader would step down only after two of Raft's quorum checks, and the followers would then wait for another timeout.
func (c *candidate) leaveIfCutOff() {
	if c.r.lead != c.r.cfg.ID || c.r.ticks-c.heardLead <= electionTicks || c.r.ticks%heartbeatTicks != 0 {
		return
	}
	members := c.r.listMembers()
	if len(members) < 2 || c.r.heardOfMajority(members, electionTicks) {
		return
	}
	// Try the longest log first, because only a member with all committed entries can win.
	slices.SortStableFunc(members, func(a, b Member) int { return cmp.Compare(b.Match, a.Match) })
	members = slices.DeleteFunc(members, func(m Member) bool { return m.ID == c.r.cfg.ID || m.Learner })
	if len(members) == 0 {
		return
	}
	to := members[c.r.ticks/heartbeatTicks%uint64(len(members))].ID
	m := &pb.Message{Type: pb.MsgTimeoutNow.Enum(), From: &c.r.cfg.ID, To: &to, Term: new(c.r.term)}
	c.r.shard.out.messages = append(c.r.shard.out.messages, Outgoing{From: c.r, Message: m})
}
