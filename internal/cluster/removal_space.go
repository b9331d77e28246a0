package cluster

import (
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/quota"
)

// measureRemovalRoom measures this server's room, and reports it to the peers unless it is ample.
func (u *upkeep) measureRemovalRoom(now time.Time) {
	c := u.c
	report := u.removals.Measure(c.ServerID(), func() quota.RemovalRoom {
		return u.room.MeasureRemovalRoom(u.removable.Load(), u.reclaiming.Load())
	}, now)
	if report == nil {
		return
	}
	for _, server := range c.PeerIDs() {
		c.SendBytes(server, peer.LaneRaft, peer.KindRemovalRoom, report)
	}
}

func (g *group) diskQuorum() quota.DiskQuorum {
	st := g.status()
	q := quota.DiskQuorum{Leader: g.server(st.Leader), Majority: len(st.Conf.GetVoters())/2 + 1}
	for _, id := range st.Conf.GetVoters() {
		if server := g.server(id); server == g.c.ServerID() || g.c.Reachable(server) {
			q.Voters = append(q.Voters, server)
		}
	}
	return q
}
