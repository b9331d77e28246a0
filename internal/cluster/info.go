package cluster

import (
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/disk"
)

// GroupInfo is what this server knows of a group. How far others are only the leader knows. Another member knows whether
// it hears of the leader, and does not show itself.
type GroupInfo struct {
	Group  uint64
	Leader uint64        // server; 0 if unknown
	Since  time.Time     // when this server learned of that leader; zero if unknown
	Others []ReplicaInfo // members but the one that tells, or the leader where none of them is here
}

// ReplicaInfo is one member of a group.
type ReplicaInfo struct {
	Server  uint64
	Name    string
	Current bool          // it votes, was heard of lately, and has what the leader has, or it is the leader
	Offline bool          // it cannot be reached
	Silent  time.Duration // since it was last heard of, at most; 0 if that is not known
	Lag     uint64        // log entries that it is behind
	Apart   uint64        // a log entry at which it has another history than the member here, see package consistency; 0 if there is none
}

// MetaInfo describes the meta group.
func (c *Cluster) MetaInfo() GroupInfo {
	if c.Meta() == nil {
		return GroupInfo{}
	}
	return c.metaGroup.Info()
}

// Info describes the group.
func (g *group) Info() GroupInfo {
	i := GroupInfo{Group: uint64(g.id), Leader: g.leader()}
	if at := g.since.Get(); !at.IsZero() && i.Leader != 0 {
		i.Since = at
	}
	var st replica.Status
	hides := i.Leader // Without a leader nobody, as for nats-server.
	if r := g.rep.Load(); r != nil {
		st = r.Status()
		if i.Leader != 0 {
			hides = g.c.ServerID()
		}
	}
	for _, m := range g.seats() {
		if m.Server != hides {
			i.Others = append(i.Others, g.member(m, i.Leader, &st))
		}
	}
	return i
}

// member describes a member, with what st knows of it.
func (g *group) member(m meta.Replica, leader uint64, st *replica.Status) ReplicaInfo {
	r := ReplicaInfo{Server: m.Server, Name: g.c.PeerName(m.Server), Apart: g.c.checker.DivergedAt(g.id, m.ID)}
	r.Offline = m.Server != g.c.ServerID() && !g.c.Reachable(m.Server)
	if m.Server == leader { // Which is heard of: of one that is not, nobody says that it leads.
		r.Current = !r.Offline
		return r
	}
	p, lag := st.Member(m.ID), st.Lag(m.ID)
	if !st.Leading || st.Member(st.Leader) == nil || p == nil {
		return r
	}
	r.Lag = lag.Entries
	r.Silent = time.Duration(p.Silent) * replica.TickInterval
	if p.Active {
		r.Silent += replica.TickInterval // It was in this tick, or some time in the one counted last; not never.
	}
	timely := lag.Entries <= api.LagInFlight && (!lag.Trails || !lag.Known)
	r.Current = lag.Replicating && timely && !p.Learner && !r.Offline && g.c.view().KeepsUp(m.Server)
	return r
}

// Room is how many bytes more the disk has for messages, as of a moment ago; ok is false where it
// does not tell.
func (c *Cluster) Room() (bytes int64, ok bool) {
	return c.upkeep.room.Free()
}

// Origin returns the cluster id, account and time that identify the source of a backup.
func (c *Cluster) Origin(account string) *api.ListOrigin {
	_, encrypted := c.opts.FS.(*disk.Encrypted)
	return &api.ListOrigin{Cluster: fmt.Sprintf("%016x", c.Identity().Cluster), Account: account, Time: time.Unix(0, c.Clock.Now()).UTC(),
		Encrypted: encrypted}
}
