package replica

import (
	"cmp"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"
)

// A leader limits its writes in flight, so a stalled disk blocks the group even if a majority has every entry. The
// leader then transfers leadership to a member with a faster disk. As a follower, it delays no writes.
//
// The evidence for a faster disk is an entry that has committed without the leader's fsync. Config.Electable confirms
// that those disks still work. If all disks are slow, or the majority depends on this one, leadership does not move.
const (
	// stallTicks is the number of ticks without a completed write after which the disk counts as stalled.
	stallTicks = 10
	// Leadership is transferred when slowTicks exceeds slowMax. slowTicks rises by one in each tick in which a
	// committed entry is not on the leader's disk, and otherwise falls by slowBack. It therefore grows only if the
	// leader's disk is usually the slowest, not if three disks are equally fast.
	slowMax  = 20
	slowBack = 2
)

// considerTransfer is called on each tick. It transfers leadership if this member's disk is delaying the group.
func (c *candidate) considerTransfer() {
	if c.r.lead != c.r.cfg.ID {
		c.slowTicks = 0
		return
	}
	if c.r.appends == 0 || !c.committedWithoutUs() {
		c.slowTicks = max(0, c.slowTicks-slowBack)
		return
	}
	c.slowTicks = min(c.slowTicks+1, 2*slowMax)
	if c.slowTicks <= slowMax && c.r.shard.diskStalled() < stallTicks || c.r.raft.BasicStatus().LeadTransferee != 0 {
		return
	}
	to := c.fasterVoters()
	if electable := c.r.cfg.Electable; electable != nil {
		to = slices.DeleteFunc(to, func(id uint64) bool { return !electable(id) })
	}
	c.Yield(to)
}

// Yield transfers leadership to one of the voters, unless a transfer is in progress. Groups spread over the voters, and
// repeated calls rotate through them in case a transfer fails. Only the goroutine that owns the replica may call it.
func (c *candidate) Yield(voters []uint64) {
	if len(voters) == 0 || c.r.failed != nil || c.r.raft.BasicStatus().LeadTransferee != 0 {
		return
	}
	c.r.Transfer(voters[(uint64(c.r.cfg.Group)+c.transfers)%uint64(len(voters))])
	c.transfers++
	c.slowTicks = 0
}

// committedWithoutUs reports whether a committed entry is not on this leader's disk yet.
func (c *candidate) committedWithoutUs() bool {
	commit, behind := c.r.raft.BasicStatus().GetCommit(), false
	c.r.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		behind = behind || id == c.r.cfg.ID && pr.Match < commit
	})
	return behind
}

// fasterVoters lists the recently active voters that have all committed entries, longest log first.
func (c *candidate) fasterVoters() []uint64 {
	commit := c.r.raft.BasicStatus().GetCommit()
	members := slices.DeleteFunc(c.r.listMembers(), func(m Member) bool {
		return m.ID == c.r.cfg.ID || m.Match < commit || !m.Active || !slices.Contains(c.r.conf.GetVoters(), m.ID)
	})
	slices.SortStableFunc(members, func(a, b Member) int { return cmp.Compare(b.Match, a.Match) })
	all := make([]uint64, len(members))
	for i, m := range members {
		all[i] = m.ID
	}
	return all
}
