package replica

import (
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// A host that vanishes closes no connection, so its followers notice only silence. Once the leader's whole server has been
// silent for vanishedTicks, they campaign in turn, as after a killed process, instead of waiting for Raft's random
// timeout. A leader whose server is still heard keeps that timeout.
//
// The leader may be alive. That is safe, because no read or lease rests on an election timeout, and a member that still
// hears the leader ignores the pre-vote. See docs/dev/adr/0100-vanished-leaders.md.
const vanishedTicks = 5 * LivenessTicks

// noteLeaderHeard records a message from the leader, or a change of leader.
func (c *candidate) noteLeaderHeard() {
	c.heardLead, c.heardOnShard, c.earlyPreVote = c.r.ticks, c.r.shard.ticks.Load(), nil
}

// forgetVanishedLeader runs on each tick, and starts the turns if the leader has vanished.
func (c *candidate) forgetVanishedLeader() {
	if !c.leaderVanished() {
		return
	}
	m := c.earlyPreVote
	c.earlyPreVote = nil
	c.PeerGone(c.r.lead)
	if c.campaignAt > c.r.ticks {
		c.campaignAt-- // The first turn need not wait until the others have noticed; see keepPreVote.
	}
	if m != nil {
		c.r.shard.receive(c.r, m)
	}
}

// leaderVanished reports whether the leader and its server are silent, and the fault is not this member's own: its shard
// has run without a stall for that time, and it hears the servers of a majority.
func (c *candidate) leaderVanished() bool {
	r, s := c.r, c.r.shard
	if r.lead == 0 || r.lead == r.cfg.ID || s.ticks.Load()-max(c.heardOnShard, s.stalled) <= vanishedTicks {
		return false
	}
	voters := r.conf.GetVoters()
	if !slices.Contains(voters, r.cfg.ID) || c.silence(r.lead) <= vanishedTicks {
		return false
	}
	heard := 0
	for _, id := range voters {
		if id == r.cfg.ID || r.quiescence.isLive(id) {
			heard++
		}
	}
	return heard > len(voters)/2
}

// silence returns the ticks since the last liveness message of a member's server, or 0 if none is known.
func (c *candidate) silence(member uint64) uint64 {
	if c.r.cfg.Home == nil {
		return 0
	}
	server := c.r.cfg.Home(member)
	for _, h := range c.r.shard.homes {
		if h.server == server && h.heard != 0 {
			return c.r.shard.ticks.Load() - h.heard
		}
	}
	return 0
}

// keepPreVote saves a pre-vote request that Raft ignores because this member still has a leader. The followers notice the
// silence up to a liveness interval apart, so the first turn would otherwise often be wasted. If the leader has
// vanished, Raft sees the request again, as a message that arrived late.
func (c *candidate) keepPreVote(m *pb.Message) {
	if m.GetType() == pb.MsgPreVote && c.r.lead != 0 && c.r.lead != c.r.cfg.ID {
		c.earlyPreVote = m
	}
}
